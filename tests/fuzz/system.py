"""What the kernel, file servers and the programs that Weft starts report."""

import asyncio
import os
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path

from tests.fuzz.running import Parser
from weft.client.datasets import url_source
from weft.config.unmounted_disk import check_disk, ends_with_container
from weft.frontends.guest.qemu import read_answer
from weft.ledger.cometbft import process, rpc
from weft.runtime.mountinfo import parse_mountinfo

_MOUNTINFO = (
    b"100 99 0:50 / / rw,relatime master:1 - overlay overlay rw\n"
    b"101 100 8:1 /volumes/a /my\\040disk rw - nfs server:/a rw,snapshot=1\n"
)
_FSTAB = b"# comment\nUUID=1 / ext4 defaults 0 1\n/dev/sdb1\t/my\\040disk ext4 defaults 0 2\n"
_TIMES = (b"2027-01-08T10:10:13.5Z", b"20270108101013", b"0001-01-01 00:00", b"1799400000.5", b"1799400000000")
_RESULTS = (b'{"code":0,"hash":"AB"}', b'{"n_peers":"1","peers":[{"node_info":{"id":"ab"}}]}')
_MONITOR_LINES = (b'{"return":{"status":"active"}}', b'{"event":"STOP","timestamp":{"seconds":1}}')


def parsers() -> list[Parser]:
    responses = [b'HTTP/1.0 200 OK\r\n\r\n{"jsonrpc":"2.0","id":1,"result":%s}' % result for result in _RESULTS]
    return [
        Parser("mountinfo", partial(_read_mounts, _FSTAB), [_MOUNTINFO]),
        Parser("fstab", lambda table: _read_mounts(table, _MOUNTINFO), [_FSTAB]),
        Parser("file time", _read_time, _TIMES),
        Parser("CometBFT reply", _read_result, responses),
        Parser("CometBFT output", _read_output, [b"I[2027] started\npanic: no key\nE[2027] CONSENSUS FAILURE!!!\n"]),
        Parser("QEMU answer", partial(read_answer, "stop"), _MONITOR_LINES),
        Parser("QEMU error", partial(read_answer, "stop"), [b'{"error":{"class":"A","desc":"b"}}'], False),
    ]


def _read_mounts(table: bytes, mounted: bytes) -> object:
    Path("fstab").write_bytes(table)
    Path("mountinfo").write_bytes(mounted)
    found = parse_mountinfo(mounted), ends_with_container(Path("/my disk/a"), mounted=Path("mountinfo"))
    check_disk(Path("/my disk/a"), table=Path("fstab"), mounted=Path("mountinfo"))
    return found


def _read_time(content: bytes) -> None:
    """Each file system has its own type for a time."""
    text = os.fsdecode(content)
    values: list[object] = [text]
    for convert in (int, float, datetime.fromisoformat):
        with suppress(ValueError):
            values.append(convert(text))
    for value in values:
        assert abs(url_source._time_ns(value)) < 2**63, "a listing has 64 bits for it"


def _read_result(response: bytes) -> object:
    network = rpc.result_of(response, rpc.Network)
    return rpc.result_of(response, rpc.Broadcast), network and network.peer_ids


def _read_output(content: bytes) -> str:
    async def read() -> str:
        output = asyncio.StreamReader()
        output.feed_data(content)
        output.feed_eof()
        return await process._read_cause(output)

    return asyncio.run(read())
