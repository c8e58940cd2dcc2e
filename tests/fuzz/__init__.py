"""Fuzzes the parsers that Weft has written in Python. `make fuzz` runs the long form, and those in Rust."""
