"""`weft job`: a private cluster for the life of a Slurm job."""
