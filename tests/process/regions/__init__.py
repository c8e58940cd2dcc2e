"""Regions: attaching, mapping, eviction and `fork`."""
