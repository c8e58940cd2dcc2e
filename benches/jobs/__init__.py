"""Real programs of gigabytes under `weft run`, compared with the kernel's swap."""
