"""Jobs from public out-of-memory reports, in a cgroup that is too small for them."""
