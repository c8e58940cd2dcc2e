"""Finds the inference engines on this machine, and checks their health."""
