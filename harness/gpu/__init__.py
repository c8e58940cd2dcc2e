"""GPU memory, on a real GPU or on a double of the CUDA driver."""
