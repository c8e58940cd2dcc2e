"""Checks the variables that the native core reads by itself, and gives them the exact form that it expects."""

from collections.abc import MutableMapping

from weft.config.reading import path_of, text_of
from weft.config.values import choice_of, count_of, is_set


def clean_native_settings(env: MutableMapping[str, str]) -> None:
    """Rewrite these variables in place, also for the programs that this one starts. Raises `Misconfigured`."""
    is_tier_on = not text_of(env, "WEFT_COMPRESSED_TIER") or is_set(env, "WEFT_COMPRESSED_TIER")
    cleaned = {
        "WEFT_COMPRESSED_TIER": "on" if is_tier_on else "off",
        "WEFT_COMPRESSION": choice_of(env, "WEFT_COMPRESSION", ("auto", "always", "off")),
        "WEFT_TRANSPORT_BUFFERS_MIB": str(count_of(env, "WEFT_TRANSPORT_BUFFERS_MIB", 4, highest=1024)),
        "WEFT_CUDA_LIBRARY": str(path_of(env, "WEFT_CUDA_LIBRARY") or ""),
    }
    env.update({name: cleaned[name] for name, text in env.items() if cleaned.get(name, text) != text})
