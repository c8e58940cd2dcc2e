"""Places inference jobs on engines, and tracks their slots."""
