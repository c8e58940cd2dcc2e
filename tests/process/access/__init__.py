"""Rotating the secret, and removing machines."""
