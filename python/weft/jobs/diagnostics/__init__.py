"""Explains why a job was slow, failed, or exceeded its limit."""
