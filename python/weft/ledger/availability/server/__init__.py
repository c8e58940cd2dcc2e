"""Witnesses: servers that store blobs for clusters, on separate machines. Validators also sign for what they store."""
