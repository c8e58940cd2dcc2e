"""Objects on the disks of nodes."""
