"""Caches of blocks, and their adapter for SGLang."""
