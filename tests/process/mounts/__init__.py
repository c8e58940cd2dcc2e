"""`weft mount`."""
