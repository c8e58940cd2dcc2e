"""What tests, chaos runs and benchmarks share: processes, machines, cgroups and swap, guests, and fakes."""
