"""Handoff files: a file is identified by its content, and makes its pool ready while the engine runs."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from weft.api.engine_nodes import PoolBody, pool_to_body
from weft.runtime.engines.handoff_files import (
    FILES_MAX,
    EnginePools,
    Handoff,
    HandoffDirectory,
    process_is_alive,
    write_handoff,
)

HANDOFF: dict[str, Any] = {
    "pool_id": "pool-0",
    "replica_id": "r1",
    "engine": "llamacpp",
    "engine_version": "b4000",
    "url": "http://127.0.0.1:8081",
    "device_mask": "1,0",
    "slots_total": 4,
    "slots_free": 3,
    "pid": 7,
}


class Machine:
    """A machine with a handoff directory, running processes, and the engine pools that follow from both."""

    def __init__(self, path: Path, *promised: str) -> None:
        self.path = path
        self.reports: list[str] = []
        self.directory = HandoffDirectory(path, lambda path, why: self.reports.append(f"{path.name}: {why}"))
        self.pools = EnginePools(promised)
        self.running_pids = {7}

    def write(self, name: str = "a.json", text: str | None = None, **changed: Any) -> None:
        self.path.mkdir(exist_ok=True)
        draft = self.path / f"{name}.draft"
        draft.write_text(json.dumps({**HANDOFF, **changed}) if text is None else text)
        draft.replace(self.path / name)

    def read_files(self) -> bool:
        return self.pools.see(self.directory.read(), self.running_pids.__contains__)

    def ready(self) -> dict[str, bool]:
        return {pool.pool_id: pool.ready for pool in self.pools.snapshots()}


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path / "engines", "pool-0")


def test_promised_pool_without_engine_is_not_ready(machine: Machine) -> None:
    assert machine.read_files() is False
    assert machine.ready() == {"pool-0": False}


def test_file_makes_its_pool_ready(machine: Machine) -> None:
    machine.write()
    assert machine.read_files() is True
    (pool,) = machine.pools.snapshots()
    assert (pool.ready, pool.slots_free, pool.slots_total, pool.engine) == (True, 3, 4, "llamacpp")
    assert (pool.replica_id, pool.url, pool.devices) == ("r1", "http://127.0.0.1:8081", ("0", "1"))
    assert machine.read_files() is False


def test_rewritten_file_is_noticed(machine: Machine) -> None:
    machine.write()
    machine.read_files()
    machine.write(url="http://127.0.0.1:8082")
    assert machine.read_files() is True
    assert machine.pools.snapshots()[0].url == "http://127.0.0.1:8082"


def test_file_can_change_to_other_pool(machine: Machine) -> None:
    machine.write("engine.json")
    machine.read_files()
    machine.write("engine.json", pool_id="pool-1")
    machine.read_files()
    assert machine.ready() == {"pool-0": False, "pool-1": True}


def test_deleted_file_makes_pool_unready(machine: Machine) -> None:
    machine.write()
    machine.read_files()
    (machine.path / "a.json").unlink()
    assert machine.read_files() is True
    (pool,) = machine.pools.snapshots()
    assert (pool.ready, pool.slots_free, pool.url) == (False, 0, None)


def test_ended_process_makes_pool_unready(machine: Machine) -> None:
    machine.write()
    machine.read_files()
    machine.running_pids.clear()
    assert machine.read_files() is True
    assert machine.ready() == {"pool-0": False}


def test_half_written_file_keeps_previous_content(machine: Machine) -> None:
    machine.write()
    machine.read_files()
    machine.write(text='{"pool_id": "po')
    assert machine.read_files() is False
    assert machine.ready() == {"pool-0": True}
    machine.write(slots_free=0)
    assert machine.read_files() is True
    assert machine.pools.busy_slots == 4


@pytest.mark.parametrize(
    "text",
    [
        "",
        "nonsense",
        "[]",
        '{"pool_id": "pool-0"}',
        '{"url": "ftp://a"}',
        '{"url": "http://a", "pid": 0}',
        "x" * 70_000,
    ],
)
def test_invalid_file_makes_no_pool_ready(machine: Machine, text: str) -> None:
    machine.write(text=text)
    assert machine.read_files() is False


def test_missing_fields_have_defaults(machine: Machine) -> None:
    machine.write(text='{"url": "http://127.0.0.1:1", "something": "else"}')
    machine.read_files()
    (pool, _) = machine.pools.snapshots()
    assert (pool.pool_id, pool.replica_id, pool.slots_free, pool.slots_total) == ("default", "r0", 1, 1)


@pytest.mark.parametrize(
    ("fields", "free", "total"),
    [
        ({"slots_total": 4, "slots_free": 9}, 4, 4),
        ({"slots": 3}, 3, 3),
        ({"slots": 3, "slots_total": 5, "slots_free": 1}, 1, 5),
        ({"slots_free": 5}, 1, 1),
    ],
)
def test_free_slots_never_exceed_total(machine: Machine, fields: Any, free: int, total: int) -> None:
    machine.write(text=json.dumps({"url": "http://a:1", "pool_id": "pool-0", **fields}))
    machine.read_files()
    (pool,) = machine.pools.snapshots()
    assert (pool.slots_free, pool.slots_total) == (free, total)


def test_each_replica_has_own_slots_and_address(machine: Machine) -> None:
    machine.write("a.json", replica_id="r0")
    machine.write("b.json", replica_id="r1", url="http://127.0.0.1:8082", slots_free=1)
    machine.read_files()
    assert [(one.pool_id, one.replica_id, one.slots_free, one.url) for one in machine.pools.snapshots()] == [
        ("pool-0", "r0", 3, "http://127.0.0.1:8081"),
        ("pool-0", "r1", 1, "http://127.0.0.1:8082"),
    ]
    assert machine.pools.busy_slots == 4


def test_last_replica_of_pool_stays_as_unready(
    machine: Machine,
) -> None:
    machine.write("a.json", replica_id="r0")
    machine.write("b.json", replica_id="r1")
    machine.read_files()
    (machine.path / "a.json").unlink()
    assert machine.read_files() is True
    assert [(one.replica_id, one.ready) for one in machine.pools.snapshots()] == [("r1", True)]
    (machine.path / "b.json").unlink()
    assert machine.read_files() is True
    assert [(one.replica_id, one.ready) for one in machine.pools.snapshots()] == [("r1", False)]
    machine.write("c.json", replica_id="r2")
    assert machine.read_files() is True
    assert [(one.replica_id, one.ready) for one in machine.pools.snapshots()] == [("r2", True)]


def test_last_file_by_name_describes_replica(machine: Machine) -> None:
    machine.write("a.json", url="http://127.0.0.1:1")
    machine.write("b.json", url="http://127.0.0.1:2")
    machine.read_files()
    assert [one.url for one in machine.pools.snapshots()] == ["http://127.0.0.1:2"]


def test_only_json_files_are_read(machine: Machine) -> None:
    machine.write("a.txt")
    machine.write(".a.json.123")
    assert machine.read_files() is False


def test_written_handoff_is_read_back(machine: Machine) -> None:
    path = write_handoff(machine.path, Handoff(url="http://127.0.0.1:8081", pool_id="pool-0", replica_id="r2"))
    assert path.name == "pool-0-r2.json"
    machine.read_files()
    assert machine.ready() == {"pool-0": True}
    assert [entry.name for entry in machine.path.iterdir()] == ["pool-0-r2.json"]


def test_pools_drain_with_their_machine(machine: Machine) -> None:
    machine.write()
    machine.read_files()
    assert [pool.draining for pool in machine.pools.snapshots(draining=True)] == [True]
    assert [pool.draining for pool in machine.pools.snapshots()] == [False]


def test_zombie_process_is_not_alive() -> None:
    assert process_is_alive(os.getpid())
    child = subprocess.Popen([sys.executable, "-c", ""], stdout=subprocess.PIPE)
    assert child.stdout is not None
    child.stdout.read()
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert not process_is_alive(child.pid)
    child.wait()
    child.stdout.close()
    assert not process_is_alive(child.pid)


@pytest.mark.parametrize("field", ["pool_id", "replica_id", "url"])
@pytest.mark.parametrize("end", ["\n", "\n\n", " \n", "\r\n", "\u2028", "\x00"])
def test_accepted_text_is_valid_in_heartbeats(machine: Machine, field: str, end: str) -> None:
    machine.write(**{field: HANDOFF[field] + end})
    machine.read_files()
    for pool in machine.pools.snapshots():
        msgspec.json.decode(msgspec.json.encode(pool_to_body(pool)), type=PoolBody)


@pytest.mark.parametrize(
    "fields",
    [
        {"slots_total": 2**53 - 1, "slots_free": 2**53 - 1},
        {"device_mask": ",".join("abcdefghij" * 12)},
        {"device_mask": "x" * 256},
        {"models_available": ["m" * 256] * 200},
        {"engine": "e" * 256},
        {"pool_id": "p" * 256, "replica_id": "r" * 256},
        {"url": "http://" + "h" * 2_041},
    ],
)
def test_largest_accepted_values_are_valid_in_heartbeats(machine: Machine, fields: dict[str, Any]) -> None:
    machine.write(**fields)
    machine.read_files()
    assert any(pool.ready for pool in machine.pools.snapshots())
    for pool in machine.pools.snapshots():
        msgspec.json.decode(msgspec.json.encode(pool_to_body(pool)), type=PoolBody)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('{"pool_id": "pool-0"', "truncated"),
        ('{"pool_id": "pool-0"}', "url"),
        ('{"url": "http://h", "slots_total": "four"}', "slots_total"),
        ('{"url": "http://h"}' + " " * 65_536, "64.0 KiB"),
    ],
)
def test_unreadable_file_is_reported_once_with_reason(machine: Machine, text: str, why: str) -> None:
    machine.write(text=text)
    machine.read_files()
    assert machine.reports == [], "the file may be half written"
    for _ in range(3):
        machine.read_files()
    (report,) = machine.reports
    assert report.startswith("a.json: ")
    assert why in report
    machine.write()
    machine.read_files()
    assert machine.ready() == {"pool-0": True}
    machine.write(text=text)
    for _ in range(3):
        machine.read_files()
    assert len(machine.reports) == 2, "a valid file came in between"
    assert machine.ready() == {"pool-0": True}, "the previous content still applies"


def test_file_with_invalid_utf_8_is_reported(machine: Machine) -> None:
    machine.path.mkdir()
    (machine.path / "a.json").write_bytes(b'{"url": "http://h", "pool_id": "\xff"}')
    machine.read_files()
    machine.read_files()
    assert len(machine.reports) == 1
    assert machine.ready() == {"pool-0": False}


def test_process_name_may_be_invalid_utf_8() -> None:
    program = "open('/proc/self/comm', 'wb').write(b'engine \\xff)'); print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
        assert engine.stdout is not None
        engine.stdout.readline()
        assert process_is_alive(engine.pid)
        engine.kill()
        engine.wait(timeout=10)
        assert not process_is_alive(engine.pid)


def test_file_saved_by_powershell_or_notepad_is_read(machine: Machine) -> None:
    machine.write(text="\ufeff" + json.dumps({**HANDOFF, "slots_total": 4.0}))
    machine.read_files()
    assert [(pool.ready, pool.slots_total) for pool in machine.pools.snapshots()] == [(True, 4)]


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (os.mkfifo, "it is a pipe or a device, not a regular file"),
        (lambda path: path.symlink_to("/dev/zero"), "it is a pipe or a device, not a regular file"),
        (lambda path: path.write_text('{"x": ' + "[" * 20_000 + "]" * 20_000 + "}"), "JSON is nested too deeply"),
    ],
)
def test_odd_file_is_reported_and_hides_no_engine(machine: Machine, make: Callable[[Path], object], why: str) -> None:
    machine.write("pool.json")
    make(machine.path / "a.json")
    for _ in range(3):
        machine.read_files()
    assert (machine.ready(), machine.reports) == ({"pool-0": True}, [f"a.json: {why}"])


@pytest.mark.parametrize("stale", ["{}", '{"url": "http://a", "pid": 8}'])
def test_300_stale_files_hide_no_engine(machine: Machine, stale: str) -> None:
    for number in range(300):
        machine.write(f"old{number}.json", stale)
    machine.write("pool.json")
    machine.read_files()
    assert machine.ready() == {"pool-0": True}


def test_newest_engines_are_kept_with_one_warning(machine: Machine) -> None:
    machine.pools = EnginePools(remark=machine.reports.append)
    for number in range(300):
        machine.write(f"old{number}.json", pool_id=f"old{number}")
        os.utime(machine.path / f"old{number}.json", (1, 1))
    machine.write("pool.json")
    assert [machine.read_files(), machine.read_files()] == [True, False]
    [warning] = machine.reports
    assert machine.ready()["pool-0"]
    assert "301 engines, and at most 256" in warning


def test_too_many_files_are_reported_once(machine: Machine) -> None:
    for number in range(FILES_MAX + 5):
        machine.write(f"{number}.json")
    assert [len(machine.directory.read()) for _ in range(2)] == [FILES_MAX] * 2
    [warning] = machine.reports
    assert "at most 1,024 files" in warning
