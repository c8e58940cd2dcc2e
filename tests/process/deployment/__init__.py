"""Containers, systemd, Kubernetes, Slurm and other environments."""
