"""Keeps copies of the log outside the journal, and rebuilds the log from them."""
