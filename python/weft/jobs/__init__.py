"""`weft run` and `weft job`: any program, unchanged, with more memory than this machine gives it.

Library mode is `preload_library.py` and `supervision/`, and swap mode is `swap/`. `slurm/` starts a private cluster.
"""
