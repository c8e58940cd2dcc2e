"""SGLang's own factory and host pool on a CPU: pages of one pool arrive in another through `weft.kv.sglang`."""

import torch
from sglang.srt.mem_cache.device_pool_info import KVBufferLayout, KVBuffers, MHABufferInfo
from sglang.srt.mem_cache.hicache_storage import HiCacheStorage, HiCacheStorageConfig
from sglang.srt.mem_cache.pool_host.mha import MHATokenToKVPoolHost
from sglang.srt.mem_cache.storage.backend_factory import StorageBackendFactory

LAYERS, HEADS, WIDTH, PAGE, TOKENS, PAGES = 30, 3, 64, 64, 2048, 16
EXTRA = {"backend_name": "weft", "module_path": "weft.kv.sglang", "class_name": "HiCache", "interface_v1": 1}


def engine(dtype: torch.dtype) -> tuple[torch.Tensor, HiCacheStorage]:
    """The memory of a host pool, as keys and values by token, and its storage."""
    keys, values = (tuple(torch.zeros(TOKENS, HEADS, WIDTH, dtype=dtype) for _ in range(LAYERS)) for _ in range(2))
    at_keys, at_values = (torch.tensor([one.data_ptr() for one in some], dtype=torch.uint64) for some in (keys, values))
    buffers = KVBuffers(k=keys, v=values, k_data_ptrs=at_keys, v_data_ptrs=at_values, layout=KVBufferLayout.NHD)
    shape = {"page_size": PAGE, "head_num": HEADS, "head_dim": WIDTH, "v_head_dim": WIDTH}
    info = MHABufferInfo(buffers=buffers, dtype=dtype, device=torch.device("cpu"), **shape)
    options = {"device": "cpu", "device_capacity_tokens": TOKENS, "start_layer": 0, "end_layer": LAYERS}
    pool = MHATokenToKVPoolHost(info, 2.0, 0, PAGE, "page_first", pin_memory=False, **options)
    ranks = {"tp_rank": 0, "tp_size": 1, "pp_rank": 0, "pp_size": 1, "attn_cp_rank": 0, "attn_cp_size": 1}
    kind = {"is_mla_model": False, "enable_storage_metrics": False, "is_page_first_layout": True, "model_name": "smol"}
    config = HiCacheStorageConfig(
        extra_config={**EXTRA, "cache": "sglang", "name": "test", "timeout": 20}, **ranks, **kind
    )
    storage = StorageBackendFactory.create_backend("dynamic", config, pool)
    storage.register_mem_pool_host(pool)
    return pool.kv_buffer, storage


(written, writer), (read, reader), (_, other_type) = map(engine, (torch.bfloat16, torch.bfloat16, torch.float16))
written.copy_(torch.randn(written.shape))
names, tokens = [f"{number:064x}" for number in range(PAGES)], torch.arange(PAGES * PAGE)
assert reader.batch_exists(names) == 0
assert writer.batch_set_v1(names, tokens) == [True] * PAGES
assert (reader.batch_exists([*names, "absent", names[0]]), other_type.batch_exists(names)) == (PAGES, 0)
assert reader.batch_get_v1(names, tokens + 5 * PAGE) == [True] * PAGES
assert torch.equal(written[:, : PAGES * PAGE], read[:, 5 * PAGE : (5 + PAGES) * PAGE])
assert reader.batch_get_v1(["absent"], tokens[:PAGE]) == [False]
print(f"SGLang: {PAGES} of {PAGES} pages are equal in a second pool")
