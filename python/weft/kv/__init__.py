"""Caches of inference engines in the pool. LMCache loads `weft.kv.Blocks` by name, and SGLang
`weft.kv.sglang.HiCache`."""

from weft.kv.lmcache import Blocks

__all__ = ["Blocks"]
