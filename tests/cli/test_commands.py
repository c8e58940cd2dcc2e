"""The commands' output and exit status: one line on standard error, 1 for failures and 2 for wrong usage."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import click
import pytest
from click.exceptions import Exit
from click.testing import CliRunner, Result

from weft.cli.__main__ import _SECTIONS, weft
from weft.cli.connection import end_without_nodes
from weft.cli.doctor.userfaultfd import check_userfaultfd
from weft.cli.failure import show_warning
from weft.cli.join import instructions
from weft.cli.output import console, new_table
from weft.client.cluster import connect as connect_to
from weft.model.errors import ClusterNotFound

UNREACHABLE = "http://127.0.0.1:9"


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("WEFT_COORDINATOR", UNREACHABLE)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))
    monkeypatch.delenv("WEFT_SECRET", raising=False)
    # The advice differs while another user runs Weft on this machine.
    monkeypatch.setattr("weft.config.other_user._owner", lambda _: None)
    # The commands retry for a while, but the tests need not wait.
    monkeypatch.setattr("weft.client.connection.command_timeout.TIMEOUT_S", 0.1)


def invoke(*arguments: str) -> Result:
    return CliRunner().invoke(weft, arguments)


def test_help_names_every_command() -> None:
    result = invoke("--help")

    assert result.exit_code == 0
    for command in ("coordinator", "node", "status", "region", "join", "doctor", "demo"):
        assert command in result.output


def test_help_repeats_the_summary_of_every_command() -> None:
    context = click.Context(weft)
    commands = {name: weft.get_command(context, name) for name in weft.list_commands(context)}

    listed = {name: summary for section in _SECTIONS.values() for name, summary in section.items()}

    assert listed == {name: command.get_short_help_str() for name, command in commands.items()}


def test_help_imports_no_command() -> None:
    command = [sys.executable, "-X", "importtime", "-m", "weft.cli", "--help"]
    lines = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stderr.splitlines()

    imported = {line.rpartition("|")[2].strip() for line in lines}

    assert "weft.cli.lazy_group" in imported
    assert imported.isdisjoint({"weft.api", "weft.client", "weft.config", "weft._native", "msgspec", "rich"})


@pytest.mark.parametrize("arguments", [["status"], ["region", "list"], ["region", "delete", "x"], ["join"]])
def test_unreachable_coordinator_is_reported_with_remedy(arguments: list[str]) -> None:
    result = invoke(*arguments)

    assert result.exit_code == 1
    assert result.stderr == (
        f"weft: cannot reach the coordinator at {UNREACHABLE}; start one with `weft up`, or set WEFT_COORDINATOR\n"
    )


def test_invalid_size_is_reported() -> None:
    result = invoke("region", "create", "x", "lots")

    assert result.exit_code == 1
    assert result.stderr.startswith("weft: 'lots' is not a size; ")
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize(
    "arguments", [["region", "create"], ["nothing"], ["status", "--nothing"], ["demo", "/no/file"]]
)
def test_wrong_usage_has_exit_status_2(arguments: list[str]) -> None:
    assert invoke(*arguments).exit_code == 2


@pytest.mark.parametrize(("typed", "near"), [("regions", "region"), ("statsu", "status"), ("ls", None)])
def test_unknown_command_names_the_nearest(typed: str, near: str | None) -> None:
    assert (f"Did you mean {near!r}?" in invoke(typed).stderr) is (near is not None)


def test_doctor_prints_json() -> None:
    result = invoke("doctor", "--json")

    report = json.loads(result.stdout)
    assert result.exit_code == (0 if report["ready"] else 1)
    found = {finding["name"]: finding for finding in report["findings"]}
    assert {"memory", "processors", "congestion control", "coordinator", "RDMA devices", "KVM", "GPU"} <= set(found)
    assert found["coordinator"]["state"] == "missing"
    for finding in report["findings"]:
        assert finding["state"] == "ok" or (finding["meaning"] and finding["remedy"]), finding


def test_missing_userfaultfd_blocks_with_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.runtime.paging_obstacles.has_seccomp_filter", lambda: False)
    [finding] = check_userfaultfd({"userfaultfd": False, "userfaultfd_error": "Operation not permitted"})

    assert finding.blocks
    assert "vm.unprivileged_userfaultfd=1" in finding.remedy


OLDER_KERNEL = dict.fromkeys(("userfaultfd", "kernel_faults", "event_remap", "event_remove", "event_unmap"), True)


def test_user_mode_faults_on_an_older_kernel_are_limited_but_sufficient() -> None:
    findings = check_userfaultfd(OLDER_KERNEL | {"kernel_faults": False})

    assert [finding.state for finding in findings] == ["limited", "ok", "ok"]
    assert "EFAULT or returns a short count" in findings[0].meaning


def test_kernel_that_cannot_evict_still_attaches() -> None:
    _, attaching, eviction = check_userfaultfd(OLDER_KERNEL | {"eviction_error": "it reclaims pinned pages"})

    assert (attaching.state, eviction.state, eviction.found) == ("ok", "missing", "it reclaims pinned pages")
    assert not eviction.blocks


def test_missing_kernel_feature_is_named() -> None:
    _, attaching, _ = check_userfaultfd(OLDER_KERNEL | {"event_remap": False})

    assert attaching.blocks
    assert "event_remap" in attaching.found


def test_join_prints_command_and_secret_file() -> None:
    lines = instructions("http://10.0.0.1:8080", "10.0.0.1", "4GiB", secret_file="/x/secret", secret_known=True)

    assert '  WEFT_COORDINATOR=http://10.0.0.1:8080 WEFT_SECRET="<the secret>" weft node --lend 4GiB' in lines
    assert any("/x/secret" in line for line in lines)
    assert lines[0] == "On the other machine:"


def test_join_warns_about_loopback_coordinator() -> None:
    lines = instructions("http://127.0.0.1:9090", "127.0.0.1", "4GiB", secret_file="/x/secret", secret_known=True)

    assert "which other machines cannot reach" in lines[0]
    assert any("weft coordinator --host" in line and line.endswith(" --port 9090") for line in lines)
    assert any(":9090 WEFT_SECRET" in line for line in lines)
    assert not any("WEFT_COORDINATOR=http://127.0.0.1" in line for line in lines)


def test_tilde_in_path_is_home_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert invoke("tls", "init", "~/certificates").exit_code == 0
    assert (tmp_path / "certificates" / "ca.pem").exists()


def test_coordinator_without_nodes_is_no_failure(capsys: pytest.CaptureFixture[str]) -> None:
    with connect_to(UNREACHABLE) as cluster, pytest.raises(Exit) as ended, end_without_nodes(cluster):
        raise ClusterNotFound("no cluster has been founded")
    assert ended.value.exit_code == 0
    assert "has no nodes yet; add one with `weft node --lend SIZE`" in capsys.readouterr().out


def test_markup_in_names_is_printed_as_text(capsys: pytest.CaptureFixture[str]) -> None:
    table = new_table("name")
    table.add_row("data[train]/:car:[/b]")
    console().print(table)

    assert "data[train]/:car:[/b]" in capsys.readouterr().out


def test_warning_is_printed_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    show_warning(RuntimeWarning("this process lacks a privilege"), RuntimeWarning, "story.py", 61)

    assert capsys.readouterr().err == "weft: this process lacks a privilege\n"


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        (["ls"], "weft region list"),
        (["leave"], "weft down"),
        (["drain"], "weft node drain NODE"),
        (["node", "undrain", "ada"], "weft node resume NODE"),
        (["region", "rm", "table"], "weft region delete NAME"),
    ],
)
def test_command_of_other_tools_names_the_one_here(typed: list[str], meant: str) -> None:
    result = invoke(*typed)
    assert result.exit_code == 2
    assert f"`{meant}`" in result.stderr


NESTED = '{"x": ' + "[" * 20_000 + "]" * 20_000 + "}"


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (["receipt", "get", "caf\udce9"], "is not valid UTF-8"),
        (["node", "resume", "a" * 100_000], "is too long"),
        (["placement", "a", "--rf", "a" * 100_000], "characters omitted] is not a valid integer"),
        (["tls", "init", "a" * 300], "too long for Linux"),
        (["status", "--coordinator", "a" * 64 + ".example"], "is not an address"),
        (["receipt", "verify", "nested.json"], "JSON is nested too deeply"),
        (["receipt", "verify", "/dev/zero"], "exceeds the limit of 64.0 MiB"),
        (["up", "--name", "caf\udce9"], "is not a valid node name"),
        (["up", "--host", "caf\udce9"], "--host is not a host name"),
        (["mount", ""], "the name of the folder is empty"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_absurd_argument_is_refused_briefly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str], cause: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("nested.json").write_text(NESTED)
    result = invoke(*arguments)

    assert isinstance(result.exception, SystemExit)
    assert cause in result.stderr
    assert len(result.stderr) < 500


@pytest.mark.parametrize(
    ("make", "cause"),
    [
        (lambda path: path.write_text(NESTED), "JSON is nested too deeply"),
        (lambda path: path.write_text('{"coordinator": "http://["}'), "its coordinator or port is invalid"),
        (lambda path: path.write_text(" " * (2 << 20) + "{}"), "it exceeds the limit of 1.0 MiB"),
        (os.mkfifo, "it is a pipe or a device, not a regular file"),
    ],
)
def test_odd_settings_file_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, make: Callable[[Path], object], cause: str
) -> None:
    monkeypatch.delenv("WEFT_COORDINATOR")
    make(tmp_path / "machine.json")

    assert invoke("status").stderr.startswith(f"weft: {tmp_path}/machine.json cannot be read: {cause}; remove the file")
