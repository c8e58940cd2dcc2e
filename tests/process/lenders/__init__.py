"""Lenders that fail, drain or reclaim their memory, and replicas."""
