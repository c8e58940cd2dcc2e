"""`start_pager` between processes."""
