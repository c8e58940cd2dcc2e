"""`weft up` without a network: parsing, settings and errors. tests/process/cluster tests the rest."""

import contextlib
import errno
import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner, Result

from harness.ports import free_port
from weft import config
from weft.api.nodes import NodeMemoryInfo
from weft.cli.__main__ import weft
from weft.cli.up_messages import describe
from weft.machine import background, earlier_cluster, joining, leaving, lock
from weft.machine.lock import LOCK_FILE, RunningLock, running_node, running_pid
from weft.machine.starting import start_in_background
from weft.model.errors import Misconfigured
from weft.runtime.command_failed import CommandFailed

_F_OFD_SETLK = 37
"""fcntl(2), for `struct flock`."""


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for variable in ("WEFT_SECRET", "WEFT_COORDINATOR", "COORDINATOR_HOST", "COORDINATOR_PORT", "ORCHD_ADDR"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))


@pytest.fixture
def signals(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    """Record what would be signalled. Nothing is: a wrong number could end every process of the machine."""
    sent: list[tuple[int, int]] = []

    def kill(pid: int, number: int) -> None:
        sent.append((pid, number))
        raise ProcessLookupError

    monkeypatch.setattr(background.os, "kill", kill)
    return sent


@pytest.fixture
def holder(tmp_path: Path) -> Iterator[int]:
    """Run another process that holds the lock, and return its number."""
    program = (
        "import sys; from pathlib import Path; from weft.machine.lock import RunningLock\n"
        "lock = RunningLock(Path(sys.argv[1])); print('locked', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"locked\n"
        yield process.pid
        process.communicate()


def invoke(*arguments: str) -> Result:
    return CliRunner().invoke(weft, arguments)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("s3cret@10.0.0.1", "http://10.0.0.1:8080"),
        ("s3cret@ada:9000", "http://ada:9000"),
        ('"s3cret@ada:9000"\n', "http://ada:9000"),
        ("weft up --join s3cret@ada:9000", "http://ada:9000"),
        ("$ sudo weft up --join=s3cret@ada --lend 4GiB", "http://ada:8080"),
        ("mailto:s3cret@ada:9000", "http://ada:9000"),
        ("<s3cret@ada>.", "http://ada:8080"),
        ("s3c\n  ret@ada", "http://ada:8080"),
        ("s3cret@https://weft.example.com/weft/", "https://weft.example.com/weft"),
        ("s3cret@[fd00::1]", "http://[fd00::1]:8080"),
        ("s3cret@[fd00::1]:9000", "http://[fd00::1]:9000"),
    ],
)
def test_invitation_has_secret_and_coordinator(text: str, url: str) -> None:
    assert config.parse_invitation(text) == config.Invitation(url, "s3cret")


@pytest.mark.parametrize(("host", "port"), [("10.0.0.1", 8080), ("10.0.0.1", 9000), ("fd00::1", 8080), ("fd00::1", 81)])
def test_invitation_roundtrip(host: str, port: int) -> None:
    invited = config.parse_invitation(config.write_invitation("with@sign", host, port))
    assert invited == config.Invitation(f"http://{config.join_address(host, port)}", "with@sign")


@pytest.mark.parametrize("text", ["s3cret", "@ada", "s3cret@", "http://s3cret@ada/x", "s3cret@ada:0"])
def test_invalid_invitation_is_refused_without_showing_secret(text: str) -> None:
    result = invoke("up", "--join", text)
    assert result.exit_code == 1
    assert "--join" in result.stderr
    assert "s3cret" not in result.stderr


def test_invitation_is_read_from_input() -> None:
    result = CliRunner().invoke(weft, ["up", "--join", "-"], input="s3cret@\n")
    assert result.exit_code == 1
    assert "--join expects SECRET@HOST" in result.stderr
    assert "s3cret" not in result.output


def test_piped_invitation_is_read_without_a_prompt() -> None:
    command = [sys.executable, "-m", "weft.cli", "up", "--join", "-"]
    done = subprocess.run(
        command, input="s3cret@\n", capture_output=True, text=True, start_new_session=True, timeout=60, check=False
    )
    [line] = done.stderr.splitlines()
    assert "--join expects SECRET@HOST" in line


def test_background_start_gives_no_resource_warning(tmp_path: Path, monkeypatch, recwarn) -> None:
    # The stand-in is still running when `Popen` is dropped.
    monkeypatch.setattr("weft.machine.starting.in_own_scope", lambda: ["sh", "-c", "sleep 0.5"])
    with pytest.raises(CommandFailed, match="exited during startup"):
        start_in_background(tmp_path)
    assert [str(warning.message) for warning in recwarn] == []


def test_invitation_is_read_once_while_waiting_for_the_cluster(monkeypatch):
    searched = []

    def find_cluster(secret):
        searched.append(secret)
        raise joining.NoClusterYet("not yet") if len(searched) == 1 else CommandFailed("second search")

    monkeypatch.setenv("WEFT_DISCOVERY", "on")
    monkeypatch.setattr(joining, "find_cluster", find_cluster)
    result = CliRunner().invoke(weft, ["up", "--foreground", "--join", "-"], input="ab" * 32 + "\n")
    assert "second search" in result.stderr
    assert searched == ["ab" * 32] * 2


def test_joining_keeps_secret_of_existing_log(tmp_path: Path) -> None:
    config.keep_secret(tmp_path, "one")
    config.keep_secret(tmp_path, "other")
    assert config.find_secret({"WEFT_DATA_DIR": str(tmp_path)}) == b"other"

    (tmp_path / "journal.sqlite").touch()
    config.keep_secret(tmp_path, "other")
    with pytest.raises(Misconfigured, match="has the log and the secret of a cluster that this machine created"):
        config.keep_secret(tmp_path, "one")


def test_programs_find_joined_coordinator(tmp_path: Path) -> None:
    env = {"WEFT_DATA_DIR": str(tmp_path)}
    assert config.coordinator_url(env) == "http://127.0.0.1:8080"
    config.store_machine(tmp_path, config.MachineSettings(coordinator="http://ada:8080"))
    assert config.coordinator_url(env) == "http://ada:8080"
    assert config.coordinator_url({**env, "COORDINATOR_PORT": "9"}) == "http://127.0.0.1:9"


@pytest.mark.parametrize(
    ("variable", "is_told"),
    [("", False), ("localhost:8080", False), ("http://127.0.0.1:9999", True), ("10.0.0.9:8080", True)],
)
def test_up_tells_that_shell_names_another_coordinator(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], variable: str, is_told: bool
) -> None:
    monkeypatch.setenv("WEFT_COORDINATOR", variable)
    describe(tmp_path, config.MachineSettings())
    assert ("in this shell look for a coordinator at" in capsys.readouterr().out) == is_told


def test_up_tells_that_its_coordinator_is_still_starting(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    describe(tmp_path, config.MachineSettings(port=free_port()))
    assert "The coordinator does not respond yet" in capsys.readouterr().out


def test_join_names_host_without_address(monkeypatch: pytest.MonkeyPatch) -> None:
    def without_answer(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr("socket.getaddrinfo", without_answer)
    result = invoke("up", "--join", f"{'ab' * 32}@adda")
    assert result.stderr == "weft: cannot resolve --join adda: Name or service not known\n"


def test_full_disk_asks_to_try_again(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("os.fsync", full)
    with pytest.raises(Misconfigured, match="free some space on that disk, then try again"):
        config.store_machine(tmp_path, config.MachineSettings())


def test_down_without_up_is_reported() -> None:
    result = invoke("down")
    assert (result.exit_code, result.stdout) == (0, "weft is not up on this machine\n")


def test_running_lock_ends_with_holder(tmp_path: Path) -> None:
    RunningLock(tmp_path).release()
    assert running_pid(tmp_path) is None


def test_node_keeps_name_while_it_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The hostname, or POOL_MANAGERD_NODE_ID, may be another one by the time of `weft down`."""
    settings = config.MachineSettings()
    monkeypatch.setenv("POOL_MANAGERD_NODE_ID", "ada")
    program = (
        "import sys; from pathlib import Path; from weft.machine.lock import RunningLock\n"
        "lock = RunningLock(Path(sys.argv[1]), 'ada'); print('locked', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"locked\n"
        monkeypatch.setenv("POOL_MANAGERD_NODE_ID", "new-name")
        assert running_node(tmp_path, settings) == "ada"
        process.communicate()
    assert running_node(tmp_path, settings) == "new-name"


@pytest.mark.parametrize("flag", ["--again", "--restart"])
@pytest.mark.parametrize(
    ("journal", "trace"), [("", "journal.sqlite"), ("nats://127.0.0.1:9/typo?monitor=none", "nats-typo.tail")]
)
def test_coordinator_without_its_journal_begins_no_cluster(tmp_path, monkeypatch, flag, journal, trace) -> None:
    config.store_machine(tmp_path, config.MachineSettings())
    config.create_secret(tmp_path)
    monkeypatch.setenv("WEFT_JOURNAL", journal)
    assert f"has no {trace}, so this could create a new cluster" in invoke("up", flag).stderr


@pytest.mark.parametrize("flag", ["--again", "--restart"])
def test_again_begins_no_cluster(tmp_path: Path, flag: str) -> None:
    result = invoke("up", "--foreground", flag)
    assert result.exit_code == 1
    assert "has no cluster settings" in result.stderr
    assert list(tmp_path.iterdir()) == []


def test_down_signals_lock_holder(
    tmp_path: Path, holder: int, signals: list[tuple[int, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background, "DOWN_S", 0)
    with pytest.raises(CommandFailed, match="did not exit"):
        background.stop_running(tmp_path, print)
    assert signals == [(holder, signal.SIGTERM)]


def test_down_signals_holder_without_a_record(tmp_path: Path, holder: int) -> None:
    (tmp_path / LOCK_FILE).write_text("")
    assert running_pid(tmp_path) == holder


def test_down_never_signals_process_group(tmp_path: Path, signals: list[tuple[int, int]]) -> None:
    # For an open file description lock the kernel names process -1, and for one of another container process 0.
    descriptor = os.open(tmp_path / LOCK_FILE, os.O_RDWR | os.O_CREAT)
    fcntl.fcntl(descriptor, _F_OFD_SETLK, struct.pack("hh4xqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
    result = invoke("down")
    os.close(descriptor)
    assert result.exit_code == 1
    assert "run this command there" in result.stderr
    assert signals == []


@pytest.mark.parametrize("number", [-7, -1, 0, 1, pytest.param(os.getpid(), id="this process")])
def test_down_never_signals_unrelated_process(
    tmp_path: Path, number: int, signals: list[tuple[int, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / LOCK_FILE).write_text('{"host": "ada", "boot_id": "another", "start_ticks": 1}')
    monkeypatch.setattr(lock, "lock_pid", lambda _: number)
    monkeypatch.setattr(background, "lock_pid", lambda _: None)
    result = invoke("down")
    assert "on the machine or container ada, which is unreachable from here" in result.stderr
    assert signals == []


@pytest.mark.parametrize("answer", [True, False])
def test_person_decides_about_region_memory(monkeypatch: pytest.MonkeyPatch, answer: bool) -> None:
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr("click.confirm", lambda *_, **__: answer)
    monkeypatch.setattr(leaving, "Client", lambda *_, **__: contextlib.nullcontext(FullCluster()))
    if answer:
        leaving.keep_region_memory(0, "ada", config.MachineSettings())
    else:
        with pytest.raises(CommandFailed, match="weft is still up"):
            leaving.keep_region_memory(0, "ada", config.MachineSettings())
    assert FullCluster.is_drained == answer


def test_coordinator_of_others_leaves_only_after_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaving, "Client", lambda *_, **__: contextlib.nullcontext(FullCluster()))
    with pytest.raises(CommandFailed, match="bob depend on the coordinator on this machine"):
        leaving.leave_cluster(0, "ada", config.MachineSettings())


def test_interrupted_move_is_finished(tmp_path: Path) -> None:
    (tmp_path / "earlier/1.leaving").mkdir(parents=True)
    (tmp_path / "earlier/1.leaving/secret").write_text("old")
    (tmp_path / "journal.sqlite").touch()
    (tmp_path / "mine.txt").touch()
    earlier_cluster.finish(tmp_path)
    assert {path.name for path in (tmp_path / "earlier/1").iterdir()} == {"secret", "journal.sqlite"}
    (tmp_path / "earlier/1").rename(tmp_path / "earlier/1.returning")
    earlier_cluster.finish(tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == {"earlier", "journal.sqlite", "mine.txt", "secret"}


class FullCluster:
    """The answers of a coordinator whose other nodes have no space."""

    is_drained = False

    def show_cluster(self) -> SimpleNamespace:
        return SimpleNamespace(members=[SimpleNamespace(node_id=name, status="active") for name in ("ada", "bob")])

    def show_node_memory(self, node_id: str) -> NodeMemoryInfo:
        return NodeMemoryInfo(node_id=node_id, extents=1, held_bytes=1, moving=0, alone={"kept": 1})

    def drain_node(self, node_id: str) -> None:
        FullCluster.is_drained = True

    def resume_node(self, node_id: str) -> None:
        FullCluster.is_drained = False


@pytest.mark.parametrize("tail", ["postgres-weft.tail", "nats-weft.tail"])
def test_coordinator_does_not_return_to_the_log_from_before_its_shared_journal(tmp_path, monkeypatch, tail):
    def start():
        with joining.remembered(tmp_path, joining.Flags(), None):
            return joining.has_own_log(tmp_path)

    monkeypatch.delenv("WEFT_JOURNAL", raising=False)
    config.create_secret(tmp_path)
    start()
    for time_s, name in enumerate(["journal.sqlite", "journal.sqlite.tail", tail]):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (time_s, time_s))
    with pytest.raises(CommandFailed, match="needs WEFT_JOURNAL,"):
        start()
    monkeypatch.setenv("WEFT_JOURNAL", "postgres://db/weft")
    assert not start()
    monkeypatch.delenv("WEFT_JOURNAL")
    (tmp_path / "journal.sqlite.tail").touch()
    assert start()


def test_interrupted_restart_is_not_called_aborted(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    config.store_machine(tmp_path, config.MachineSettings())
    monkeypatch.setattr("weft.cli.up.running_pid", lambda _: os.getpid())
    monkeypatch.setattr("weft.cli.up.become_member", lambda *_, **__: None)
    monkeypatch.setattr("weft.cli.up.request_restart", lambda *_, **__: signal.raise_signal(signal.SIGINT))
    result = CliRunner().invoke(weft, ["up", "--lend", "64MiB"])
    assert (result.exit_code, "goes on" in result.output, "Aborted" in result.output) == (130, True, False)
