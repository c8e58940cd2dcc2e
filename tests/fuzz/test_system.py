"""Odd and damaged reports of the kernel, of file servers, of CometBFT and of QEMU."""

import os
from datetime import datetime
from pathlib import Path

import pytest

from weft.client.datasets import mount_table, url_source
from weft.config.unmounted_disk import ends_with_container
from weft.frontends.guest.qemu import read_answer
from weft.jobs.swap.control_group import parent_group
from weft.ledger.cometbft import rpc
from weft.model.errors import NotSupported


@pytest.mark.parametrize("name", ["a\rb", "a\x0cb", "a\u2028b", "a\xa0b", "\udce9"], ids=ascii)
def test_mount_point_may_have_any_character(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    table = f"1 0 0:50 / / rw - overlay overlay rw\n2 1 0:51 / /{name} rw - nfs server:/a rw\n"
    (mounted := tmp_path / "mountinfo").write_bytes(os.fsencode(table))
    monkeypatch.setattr(mount_table, "_MOUNTINFO", mounted)
    assert mount_table.MountTable().locate(f"/{name}/file").kind == "nfs"
    assert not ends_with_container(Path(f"/{name}/data"), mounted=mounted)
    (group := tmp_path / "sys/fs/cgroup/memory" / name).mkdir(parents=True)
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_bytes(os.fsencode(f"1:memory:/{name}\n"))
    assert parent_group(tmp_path) == group


@pytest.mark.parametrize("value", [float("nan"), float("inf"), 10**400, datetime.min], ids=range(4))
def test_impossible_file_time_is_unknown(value: object) -> None:
    assert url_source._time_ns(value) == 0


@pytest.mark.parametrize(
    "body",
    [b"[]", b'{"result":1}', b'{"result":{"peers":[{}]}}', b'{"result":"\xff"}', b"[" * 100_000],
    ids=range(5),
)
def test_invalid_reply_of_cometbft_is_no_result(body: bytes) -> None:
    assert rpc.result_of(b"HTTP/1.0 200 OK\r\n\r\n" + body, rpc.Network) is None


def test_reply_of_cometbft_names_its_peers() -> None:
    response = b'HTTP/1.0 200 OK\r\n\r\n{"id":1,"result":{"n_peers":"1","peers":[{"node_info":{"id":"ab"}}]}}'
    assert rpc.result_of(response, rpc.Network).peer_ids == {"ab"}


@pytest.mark.parametrize("line", [b"", b"1", b'{"error":1}', b'{"return":[]}', b'{"return":{"a":"\xff"}}'])
def test_invalid_answer_of_qemu_is_refused(line: bytes) -> None:
    with pytest.raises(NotSupported, match="answer to `stop` cannot be read"):
        read_answer("stop", line)


def test_qemu_sends_answers_events_and_errors() -> None:
    assert read_answer("stop", b'{"return": {}}\r') == {}
    assert read_answer("stop", b'{"timestamp": {"seconds": 1}, "event": "STOP"}\r') is None
    with pytest.raises(NotSupported, match="rejected `stop`: too late"):
        read_answer("stop", b'{"error": {"class": "GenericError", "desc": "too late"}}\r')
