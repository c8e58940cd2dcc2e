"""Threshold signatures of coordinators, from the native core (`rust/threshold`).

Import it inside the function that uses it: a coordinator without a committee runs without the core.
"""

from weft._native import KeyGeneration, KeyShare, Nonces, check_commitment, combine_shares

__all__ = ["KeyGeneration", "KeyShare", "Nonces", "check_commitment", "combine_shares"]
