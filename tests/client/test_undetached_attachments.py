"""Attachments that end together after their cluster has gone."""

import os
from typing import Any

import pytest

from weft.client.regions import undetached_attachments
from weft.client.regions.undetached_attachments import RELEASE_TIMEOUT_S, finish
from weft.model.errors import Unreachable


class Held:
    """An attachment that was written to: its memory, its lease, its renewal and its lock."""

    mode, region, closed, is_discarded_at_end = "exclusive", "r", False, False
    coordinator_url = "http://10.0.0.1:8080"

    def __init__(self, *lenders: str, gone: tuple[str, ...] = ("a", "b")) -> None:
        self.lenders = frozenset(lenders)
        self.gone = self.lenders & set(gone)
        self.waits: list[float | None] = []

    def wait_out(self, timeout_ms, attempt):
        return attempt()

    def flush(self, timeout_ms: int | None) -> int:
        self.waits.append(timeout_ms)
        if self.gone:
            raise Unreachable("a lender does not answer")
        return 1

    def drop_refusing_lenders(self, memory: Any) -> bool:
        raise Unreachable("cannot reach the coordinator")

    def take_refusing(self) -> list[str]:
        return sorted(self.gone)

    def lenders_waited_for(self) -> tuple[frozenset[str], frozenset[str]]:
        return self.lenders, frozenset()

    def release(self, timeout_s: float | None) -> None:
        self.waits.append(timeout_s)
        raise Unreachable("cannot reach the coordinator")

    def peers(self) -> list[Any]:
        raise Unreachable("cannot reach the coordinator")

    def layout_generation(self) -> int:
        return 1

    def address_generation(self) -> int:
        return 1

    def dirty_bytes(self) -> int:
        return 10_000_000

    def stop(self) -> None: ...
    def take_alone(self) -> bool:
        return True

    def abandon(self) -> None: ...
    def make_read_only(self) -> None: ...


def end(held: Any) -> list[float | None]:
    finish(held, held, held, held, os.getpid())
    return held.waits  # type: ignore[no-any-return]


def test_only_first_attachment_waits_for_lost_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(undetached_attachments, "_silent_since_s", {})
    monkeypatch.setattr(undetached_attachments, "fail_at_exit", lambda: None)
    assert end(Held("a", "b")) == [None, RELEASE_TIMEOUT_S]
    assert [end(Held("a")) for _ in range(100)] == [[50, 0.05]] * 100
    assert end(Held("c")) == [None, None, 0.05], "a lender that answers has its usual time"
    assert end(Held("a", "c")) == [3_000, 0.05]
