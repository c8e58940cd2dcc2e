"""A small response leaves the server in one write."""

from types import SimpleNamespace
from typing import Any

import pytest

from weft.api.server.joined_writes import JoinedWrites


class Cycle:
    """What uvicorn keeps about a response, and the writes that have reached its connection."""

    def __init__(self, method: str) -> None:
        self.written: list[bytes] = []
        self.transport = SimpleNamespace(write=self.written.append)
        self.scope = {"method": method}
        self.response_started = False
        self.expected_content_length = 0


def respond(method: str, length: int, parts: list[bytes], *, continues: bool = False) -> list[bytes]:
    cycle: Any = Cycle(method)
    transport = JoinedWrites(cycle)
    if continues:
        transport.write(b"continue")
    cycle.response_started, cycle.expected_content_length = True, length
    transport.write(b"head")
    for part in parts:
        cycle.expected_content_length -= len(part) if length else 0
        transport.write(part)
    return list(cycle.written)


def test_head_waits_only_for_the_first_part_of_a_small_body() -> None:
    assert respond("GET", 2, [b"ab"]) == [b"headab"]
    assert respond("GET", 3, [b"a", b"b", b"c"]) == [b"heada", b"b", b"c"]
    assert respond("POST", 2, [b"ab"], continues=True) == [b"continue", b"headab"]


@pytest.mark.parametrize(("method", "length"), [("HEAD", 2), ("GET", 0), ("GET", 1 << 20)])
def test_head_is_sent_at_once_without_a_small_body(method: str, length: int) -> None:
    assert respond(method, length, []) == [b"head"]
