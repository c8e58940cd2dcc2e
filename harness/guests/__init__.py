"""Virtual machines that run this checkout on other kernels."""
