"""Whether the Rust core is built. The coordinator and its HTTP client also run without it."""

import functools
from importlib.machinery import ExtensionFileLoader
from importlib.util import find_spec


class CoreMissingError(ImportError):
    """The Rust core was imported, and is not built."""


@functools.cache
def has_core() -> bool:
    """Whether the core is built. It is not loaded."""
    found = find_spec("weft._native")
    return found is not None and isinstance(found.loader, ExtensionFileLoader)


def describe_missing_core(feature: str) -> str:
    """The error message for a feature that needs the core."""
    return f"{feature} needs Weft's Rust core, which is not built; run `make build` in the source directory"
