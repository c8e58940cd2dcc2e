"""What a new user reads first: the help, the doctor's conclusion, and where `weft up` runs."""

from pathlib import Path

import click
import pytest

from weft.cli.__main__ import weft
from weft.cli.doctor.command import conclusion
from weft.cli.doctor.finding import missing, ok
from weft.machine.own_scope import in_own_scope

APPS = "0::/user.slice/user-1000.slice/user@1000.service/app.slice"


def test_help_truncates_no_description() -> None:
    root = click.Context(weft, terminal_width=80)
    commands = [weft, *(weft.get_command(root, name) for name in weft.list_commands(root))]
    for group in (command for command in commands if isinstance(command, click.Group)):
        formatter = root.make_formatter()
        group.format_commands(click.Context(group), formatter)
        assert formatter.getvalue()
        assert [line for line in formatter.getvalue().splitlines() if line.endswith("...")] == []


def test_doctor_says_ready_only_if_nothing_is_missing() -> None:
    fine = ok("memory", "8 GiB")
    coordinator, run = (missing(name, "no", meaning="", remedy="") for name in ("coordinator", "weft run"))
    assert conclusion([fine]) == "this machine is ready for Weft"
    assert conclusion([fine, coordinator]).startswith("this machine supports regions, but cannot use a coordinator")
    assert conclusion([fine, run]).endswith("optional and missing: weft run")
    assert (
        conclusion([run, missing("userfaultfd", "no", meaning="", remedy="", needed=True)]) == "not ready: userfaultfd"
    )


@pytest.mark.parametrize(
    ("cgroup", "systemd_run", "last_words"),
    [
        (f"{APPS}/vte-spawn-1.scope", "exit 0", ("--property=OOMPolicy=continue", "--")),
        (f"{APPS}/tmux-spawn-1.scope", 'case "$*" in *OOMPolicy*) exit 1; esac', ("--description=Weft", "--")),
        (f"{APPS}/vte-spawn-1.scope", "exit 1", ()),
        (f"{APPS}/run-r1.scope", "exit 0", ()),
        ("0::/user.slice/user-1000.slice/session-3.scope", "exit 0", ()),
    ],
)
def test_up_leaves_only_the_scope_of_a_terminal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cgroup: str, systemd_run: str, last_words: tuple[str, ...]
) -> None:
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / f"sys/fs/cgroup{cgroup.removeprefix('0::')}").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text(cgroup + "\n")
    (tmp_path / "systemd-run").write_text(f"#!/bin/sh\n{systemd_run}\n")
    (tmp_path / "systemd-run").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert in_own_scope(tmp_path)[-2:] == last_words
