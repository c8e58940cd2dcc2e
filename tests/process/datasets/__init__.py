"""The dataset cache."""
