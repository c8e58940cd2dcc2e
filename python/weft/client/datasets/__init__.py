"""A read-through cache of existing files in the pool. `dataset.py` is the core of the mount and of `weftcache::`."""
