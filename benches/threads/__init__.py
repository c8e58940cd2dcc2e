"""Page faults of many threads over a link with latency."""
