"""The shared ranges of `start_pager`."""
