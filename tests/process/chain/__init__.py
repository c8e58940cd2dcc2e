"""Byzantine fault tolerant coordinators, with the real CometBFT."""
