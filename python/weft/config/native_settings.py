"""Checks the variables that the native core reads by itself, and gives them the exact form that it expects."""

from collections.abc import Mapping, MutableMapping

from weft.config.reading import path_of, text_of
from weft.config.values import choice_of, count_of, is_set


def clean_native_settings(env: MutableMapping[str, str]) -> None:
    """Rewrite these variables in place, also for the programs that this one starts. Raises `Misconfigured`."""
    cleaned = {
        "WEFT_CHECKSUMS": "on" if not text_of(env, "WEFT_CHECKSUMS") or is_set(env, "WEFT_CHECKSUMS") else "off",
        "WEFT_COMPRESSED_TIER": _tier_of(env),
        "WEFT_COMPRESSION": choice_of(env, "WEFT_COMPRESSION", ("auto", "always", "off")),
        "WEFT_TRANSPORT_BUFFERS_MIB": str(count_of(env, "WEFT_TRANSPORT_BUFFERS_MIB", 4, highest=1024)),
        "WEFT_CUDA_LIBRARY": str(path_of(env, "WEFT_CUDA_LIBRARY") or ""),
    }
    env.update({name: cleaned[name] for name, text in env.items() if cleaned.get(name, text) != text})


def _tier_of(env: Mapping[str, str]) -> str:
    text = text_of(env, "WEFT_COMPRESSED_TIER")
    if text and text.lower() == "always":
        return "always"
    return "on" if not text or is_set(env, "WEFT_COMPRESSED_TIER") else "off"
