"""A store for SGLang's HiCache. SGLang loads it by name:

    --hicache-storage-backend dynamic --hicache-mem-layout page_first --hicache-storage-backend-extra-config
      '{"backend_name": "weft", "module_path": "weft.kv.sglang", "class_name": "HiCache", "interface_v1": 1,
        "cache": "chat", "name": "llama-3.1-8b-bf16"}'

`name` identifies the weights. The configuration also takes `size`, `coordinator` and `timeout`, as
`weft.kv.Blocks` does.
"""

import ctypes
import hashlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NoReturn

from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

from weft.client.cluster import connect
from weft.kv.weights import weights_name
from weft.model.errors import BadArgument, NotSupported

_WEIGHTS_ARGUMENTS: Final = (
    "model_path",
    "revision",
    "weight_version",
    "quantization",
    "quantization_param_path",
    "dtype",
    "kv_cache_dtype",
    "json_model_override_args",
    # A page also holds the draft's layers, if SGLang packs or fuses them with the target's.
    "speculative_algorithm",
    "speculative_draft_model_path",
    "speculative_draft_model_revision",
    "speculative_draft_model_quantization",
)
"""The server's arguments that select the weights, or change what they compute."""


class HiCache(HiCacheStorage):  # type: ignore[misc]
    """Keeps the pages of SGLang's host pool. A page is one block for its keys and one for its values, or one for
    both."""

    def __init__(self, config: Any, _: object = None) -> None:
        extra = config.extra_config or {}
        if not extra.get("interface_v1") or "cache" not in extra:
            raise BadArgument('--hicache-storage-backend-extra-config needs "cache": NAME and "interface_v1": 1')
        if getattr(config, "unified_suffixes", None) is not None or getattr(config, "unified_pool_plans", None):
            raise NotSupported("Weft's store keys pages by rank; start SGLang without its unified key scheme")
        name = weights_name(extra.get("name"), "--hicache-storage-backend-extra-config")
        self._cluster = connect(extra.get("coordinator"))
        self._cache = self._cluster.cache(extra["cache"], extra.get("size"), timeout=extra.get("timeout"))
        self._model = f"{name}/{config.model_name}/{_weights()}/{_shard(config)}"
        self._prefix = self._model
        self._part_count = 1

    def register_mem_pool_host(self, pool: Any) -> None:
        """Use this pool. Its layout and data type become part of every key."""
        super().register_mem_pool_host(pool)
        self._prefix = f"{self._model}/{pool.layout}/{pool.dtype}"

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: object) -> None:  # noqa: ARG002
        """Refuse a model with a second pool when the engine starts, instead of failing its requests."""
        name = str(getattr(host_pool_name, "value", host_pool_name))
        if name.startswith("draft"):
            raise NotSupported(
                f"the draft model has its own host pool, {name!r}, and Weft's store keeps only the target model's; "
                "start SGLang without --speculative-algorithm, or use another --hicache-storage-backend"
            )
        if name != "kv":
            raise NotSupported(
                f"this model has a second host pool, {name!r}, and Weft's store keeps only keys and values; "
                "use another --hicache-storage-backend for it"
            )

    def batch_exists(self, keys: Sequence[str], extra_info: object = None) -> int:
        """The number of leading pages that are there."""
        found = self._cache.exists(self._names(keys), immutable=True)
        self._touch_prefix(extra_info)
        return [*found, False].index(False) // (len(found) // len(keys)) if keys else 0

    def exists(self, key: str) -> bool:
        """Whether a page is there."""
        return self.batch_exists([key]) == 1

    def batch_get_v1(self, keys: Sequence[str], host_indices: Any, extra_info: object = None) -> list[bool]:
        """Read pages into the host pool."""
        return self._move(partial(self._cache.get, immutable=True), keys, host_indices, extra_info)

    def batch_set_v1(self, keys: Sequence[str], host_indices: Any, extra_info: object = None) -> list[bool]:
        """Store pages of the host pool."""
        return self._move(self._cache.put, keys, host_indices, extra_info)

    def clear(self) -> None:
        """Remove all blocks of the cache, also those of other models. Raises an error if that cannot be done."""
        self._cache.clear()

    def close(self) -> None:
        """Close the connections."""
        self._cache.close()
        self._cluster.close()

    def _names(self, keys: Sequence[str]) -> list[str]:
        """The blocks of these pages. Until a page has been moved, only its first block is known."""
        parts = range(self._part_count)
        return [f"{self._prefix}/{key}/{part}" for key in keys for part in parts]

    def _move(
        self, move: Callable[[list[str], list[Any]], list[bool]], keys: Sequence[str], indices: Any, extra_info: object
    ) -> list[bool]:
        if not keys:
            return []
        addresses, sizes = self.mem_pool_host.get_page_buffer_meta(indices)
        self._part_count = count = len(addresses) // len(keys)
        views = [(ctypes.c_ubyte * size).from_address(at) for at, size in zip(addresses, sizes, strict=True)]
        moved = move(self._names(keys), views)
        self._touch_prefix(extra_info)
        return [all(moved[first : first + count]) for first in range(0, len(moved), count)]

    def _touch_prefix(self, extra_info: object) -> None:
        """SGLang handles a prompt in batches. The pages before a batch must not be evicted before it."""
        if earlier := getattr(extra_info, "prefix_keys", None):
            self._cache.touch(self._names(earlier))

    def _without_v1(self, *_: object, **__: object) -> NoReturn:
        raise NotSupported('SGLang calls this only without "interface_v1": 1')

    get = set = batch_get = batch_set = _without_v1


def _weights() -> str:
    """A hash of what the server was told about its weights. The store's configuration has only their served name."""
    try:
        from sglang.srt.runtime_context import get_server_args

        arguments = get_server_args()
    except ImportError, ValueError:  # Another version of SGLang, or no server.
        return ""
    told = [getattr(arguments, name, None) for name in _WEIGHTS_ARGUMENTS]
    return hashlib.sha256(ascii(told).encode()).hexdigest()[:16]


def _shard(config: Any) -> str:
    """Names the part of a page that this rank holds. Ranks with the same bytes get the same name."""
    is_replicated = getattr(config, "rank_replicated", None)
    if is_replicated is None:
        is_replicated = config.is_mla_model
    rank = "" if is_replicated else f"{config.tp_rank}of{config.tp_size}"
    context = f"{getattr(config, 'attn_cp_rank', 0)}of{getattr(config, 'attn_cp_size', 1)}"
    # With decode context parallelism, even the ranks of an MLA model hold different tokens of each page.
    decode = f"/{config.dcp_rank}of{config.dcp_size}" if getattr(config, "dcp_size", 1) > 1 else ""
    return f"{rank}/{config.pp_rank}of{config.pp_size}/{context}{decode}"
