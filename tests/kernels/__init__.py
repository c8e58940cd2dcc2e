"""Tests on the older kernels that servers run, in guests and as an ordinary user (`make test-kernels`)."""
