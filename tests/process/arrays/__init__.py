"""Named arrays, shared values, and loading files into them."""
