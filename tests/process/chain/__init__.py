"""Byzantine fault tolerant coordinators, with the real consensus engine."""
