"""Chaos runs: real processes under random faults. See `__main__.py`."""
