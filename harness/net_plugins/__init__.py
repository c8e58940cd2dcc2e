"""NCCL network plugins for tests and benchmarks: a strict one of our own, and NVIDIA's Socket transport."""
