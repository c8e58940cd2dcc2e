"""Reads every file of the folder `tree` 20 times."""

from pathlib import Path

paths = sorted(Path("tree").glob("*/*"))
print(sum(len(path.read_bytes()) for _ in range(20) for path in paths))
