"""Keeps MPI libraries from sending a message from pages that the program has released.

Their registration caches need to see each release. Most patch the C library for that, which works
(`rust/run/preload/src/runtime/releasing_calls.rs`). These variables are for the others. They override the user's,
because the results would be wrong.
"""

from collections.abc import Mapping
from typing import Final

from weft import config

# MVAPICH hooks its own `malloc`, which Weft's replaces.
_MVAPICH: Final = {"MV2_USE_LAZY_MEM_UNREGISTER": "0", "MVP_USE_LAZY_MEM_UNREGISTER": "0"}
_UCX_HOOKS: Final = "UCX_MEM_MMAP_HOOK_MODE"


def registration_cache_overrides(env: Mapping[str, str]) -> dict[str, str]:
    """The variables to add to a program's environment `env`."""
    # `reloc` patches the import tables of libraries instead of the functions.
    return _MVAPICH | ({_UCX_HOOKS: "bistro"} if config.text_of(env, _UCX_HOOKS).lower() == "reloc" else {})
