"""Forming a cluster and operating it: `weft up`, discovery, members and nodes."""
