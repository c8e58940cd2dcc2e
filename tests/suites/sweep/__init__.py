"""Hundreds of Debian programs, each with a small task, without and under `weft run`."""
