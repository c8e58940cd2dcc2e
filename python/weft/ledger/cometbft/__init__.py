"""Runs CometBFT, the consensus engine of a chain, as a private child process. It knows nothing of Weft's commands."""
