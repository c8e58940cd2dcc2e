"""Endpoints that send and receive buffers, as members of a cluster or through the interface of uccl."""
