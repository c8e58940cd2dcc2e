"""A store for SGLang's HiCache. SGLang loads it by name:

    --hicache-storage-backend dynamic --hicache-mem-layout page_first --hicache-storage-backend-extra-config
      '{"backend_name": "weft", "module_path": "weft.kv.sglang", "class_name": "HiCache", "interface_v1": 1,
        "cache": "chat"}'

The configuration also takes `name`, `size`, `coordinator` and `patience_ms`, as `weft.kv.Blocks` does.
"""

import ctypes
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

from weft.client.cache import PATIENCE_MS
from weft.client.cluster import connect
from weft.model.errors import BadArgument, NotSupported


class HiCache(HiCacheStorage):  # type: ignore[misc]
    """Keeps the pages of SGLang's host pool. A page is one block for its keys and one for its values, or one for
    both."""

    def __init__(self, config: Any, _: object = None) -> None:
        extra = config.extra_config or {}
        if not extra.get("interface_v1") or "cache" not in extra:
            raise BadArgument('--hicache-storage-backend-extra-config needs "cache": NAME and "interface_v1": 1')
        self._cluster = connect(extra.get("coordinator"))
        patience_ms = extra.get("patience_ms", PATIENCE_MS)
        self._cache = self._cluster.cache(extra["cache"], extra.get("size"), patience_ms=patience_ms)
        # All ranks of an MLA model have the same pages.
        rank = "" if config.is_mla_model else f"{config.tp_rank}of{config.tp_size}"
        context = f"{getattr(config, 'attn_cp_rank', 0)}of{getattr(config, 'attn_cp_size', 1)}"
        self._prefix = (
            f"{extra.get('name', '')}/{config.model_name}/{rank}/{config.pp_rank}of{config.pp_size}/{context}"
        )

    def register_mem_pool_host(self, pool: Any) -> None:
        """Use this pool. Its layout and data type become part of every key."""
        super().register_mem_pool_host(pool)
        self._prefix += f"/{pool.layout}/{pool.dtype}"

    def batch_exists(self, keys: Sequence[str], extra_info: object = None) -> int:  # noqa: ARG002
        """The number of leading pages that are there."""
        return [*self._cache.exists([f"{self._prefix}/{key}/0" for key in keys]), False].index(False)

    def exists(self, key: str) -> bool:
        """Whether a page is there."""
        return self.batch_exists([key]) == 1

    def batch_get_v1(self, keys: Sequence[str], host_indices: Any, extra_info: object = None) -> list[bool]:  # noqa: ARG002
        """Read pages into the host pool."""
        return self._move(self._cache.get, keys, host_indices)

    def batch_set_v1(self, keys: Sequence[str], host_indices: Any, extra_info: object = None) -> list[bool]:  # noqa: ARG002
        """Store pages of the host pool."""
        return self._move(self._cache.put, keys, host_indices)

    def close(self) -> None:
        """Close the connections."""
        self._cache.close()
        self._cluster.close()

    def _move(
        self, move: Callable[[list[str], list[Any]], list[bool]], keys: Sequence[str], indices: Any
    ) -> list[bool]:
        if not keys:
            return []
        addresses, sizes = self.mem_pool_host.get_page_buffer_meta(indices)
        count = len(addresses) // len(keys)
        names = [f"{self._prefix}/{key}/{part}" for key in keys for part in range(count)]
        views = [(ctypes.c_ubyte * size).from_address(at) for at, size in zip(addresses, sizes, strict=True)]
        moved = move(names, views)
        return [all(moved[first : first + count]) for first in range(0, len(moved), count)]

    def _without_v1(self, *_: object, **__: object) -> NoReturn:
        raise NotSupported('SGLang calls this only without "interface_v1": 1')

    get = set = batch_get = batch_set = _without_v1
