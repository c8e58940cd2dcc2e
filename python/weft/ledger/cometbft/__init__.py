"""Runs CometBFT, which orders a chain's blocks, as a private child process. It knows nothing of Weft's commands."""
