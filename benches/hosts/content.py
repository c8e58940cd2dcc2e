"""Incompressible rows that every host can compute, so that each can check what it reads."""

import numpy as np

ROW_BYTES = 4_096
_COLUMNS = np.random.default_rng(1).integers(1 << 64, size=ROW_BYTES // 8, dtype="u8") | np.uint64(1)
_ODD = np.uint64(0x9E37_79B9_7F4A_7C15)


def row_count(mib: int) -> int:
    return (mib << 20) // ROW_BYTES


def rows_at(indices: np.ndarray, version: int = 0) -> np.ndarray:
    """Rows with different indices or versions differ in every element."""
    return np.outer((indices + 1 + (version << 32)).astype("u8") * _ODD, _COLUMNS)


def table(mib: int, version: int = 0) -> np.ndarray:
    return rows_at(np.arange(row_count(mib)), version)
