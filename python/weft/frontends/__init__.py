"""Servers that present the pool to unmodified programs: as files, and as the memory of virtual machines."""
