"""The README, the manual, the demos, the examples and the benchmarks run as written."""
