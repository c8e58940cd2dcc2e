"""Virtual machines on remote memory."""
