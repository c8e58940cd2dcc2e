"""Named arrays that any number of processes index like NumPy arrays."""
