"""Regions and objects of a cluster as files in a folder, for any program: `mount`. `mount_source` caches a dataset."""

from weft.frontends.mount.mounting import mount, mount_source

__all__ = ["mount", "mount_source"]
