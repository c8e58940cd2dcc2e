"""`weft.kv.sglang` with real lenders and a stand-in for SGLang's base class. `make test-engines` has the real one."""

import ctypes
import importlib
import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

import weft
from tests.process.caches.test_caches import PATIENT_S
from tests.process.caches.test_caches import cache as cache
from tests.process.conftest import Pool
from weft.errors import BadArgument, NotSupported
from weft.kv import Blocks

pytestmark = pytest.mark.process

Rank = Callable[..., tuple[Any, "ctypes.Array[ctypes.c_char]"]]


class Storage:
    def register_mem_pool_host(self, pool: object) -> None:
        self.mem_pool_host = pool

    def clear(self) -> None:
        """SGLang's does nothing either."""


@pytest.fixture
def rank(pool: Pool, cache: weft.Cache, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rank]:
    """Makes the store of one of two ranks of an MLA model, and its only page."""
    monkeypatch.setenv("WEFT_SECRET", pool.secret)
    monkeypatch.setitem(sys.modules, "sglang.srt.mem_cache.hicache_storage", SimpleNamespace(HiCacheStorage=Storage))
    extra = {"cache": cache.name, "name": "v1", "interface_v1": 1, "coordinator": pool.url, "timeout": PATIENT_S}
    stores = []

    def make(number: int, **more: object) -> tuple[Any, "ctypes.Array[ctypes.c_char]"]:
        page, ranks = ctypes.create_string_buffer(b"%d" % number, 64), {"tp_size": 2, "pp_rank": 0, "pp_size": 1}
        config = SimpleNamespace(extra_config=extra, is_mla_model=True, model_name="m", tp_rank=number, **ranks, **more)
        stores.append(store := importlib.import_module("weft.kv.sglang").HiCache(config))
        locations = [ctypes.addressof(page)], [len(page)]
        store.register_mem_pool_host(SimpleNamespace(layout="l", dtype="d", get_page_buffer_meta=lambda _: locations))
        return store, page

    yield make
    for store in stores:
        store.close()
    sys.modules.pop("weft.kv.sglang", None)


@pytest.mark.parametrize(("kind", "read"), [("replicated", b"0"), ("not replicated", b"1"), ("sharded", b"1")])
def test_ranks_share_pages_only_if_these_are_equal(rank: Rank, kind: str, read: bytes) -> None:
    def settings(number: int) -> dict[str, object]:
        kinds: dict[str, dict[str, object]] = {
            "not replicated": {"rank_replicated": False},
            "sharded": {"dcp_size": 2, "dcp_rank": number},
        }
        return kinds.get(kind, {})

    (first, _), (second, page) = rank(0, **settings(0)), rank(1, **settings(1))
    assert first.batch_set_v1(["k"], None) == second.batch_set_v1(["k"], None) == [True]
    assert (second.batch_get_v1(["k"], None), page.value) == ([True], read)


@pytest.mark.parametrize("argument", ["model_path", "speculative_draft_model_path"])
def test_servers_with_other_weights_share_no_page(rank: Rank, monkeypatch: pytest.MonkeyPatch, argument: str) -> None:
    def serve(number: int, path: str) -> Any:
        context = SimpleNamespace(get_server_args=lambda: SimpleNamespace(**{argument: path}))
        monkeypatch.setitem(sys.modules, "sglang.srt.runtime_context", context)
        return rank(number)[0]

    assert serve(0, "base").batch_set_v1(["k"], None) == [True]
    assert (serve(1, "base").batch_exists(["k"]), serve(1, "tuned").batch_exists(["k"])) == (1, 0)


@pytest.mark.usefixtures("rank")
def test_stores_require_a_name_for_the_weights() -> None:
    config = SimpleNamespace(extra_config={"cache": "chat", "interface_v1": 1})
    with pytest.raises(BadArgument, match='add "name": NAME to --hicache'):
        importlib.import_module("weft.kv.sglang").HiCache(config)
    with pytest.raises(BadArgument, match='add "name": NAME to adapter_params'):
        Blocks("chat")


def test_clear_removes_the_pages_of_all_ranks(rank: Rank) -> None:
    (first, _), (second, _) = rank(0), rank(1)
    first.batch_set_v1(["k"], None)
    assert second.batch_exists(["k", "absent"]) == 1
    first.clear()
    assert second.batch_exists(["k"]) == 0


def test_second_pool_is_refused_at_the_start(rank: Rank) -> None:
    store, _ = rank(0)
    store.register_mem_host_pool_v2(object(), "kv")
    with pytest.raises(NotSupported, match="second host pool, 'swa'"):
        store.register_mem_host_pool_v2(object(), "swa")
    with pytest.raises(NotSupported, match=r"the draft model has its own host pool.*without --speculative-algorithm"):
        store.register_mem_host_pool_v2(object(), "draft")
