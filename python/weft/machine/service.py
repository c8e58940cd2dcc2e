"""Lets systemd run `weft up`, so that a machine takes part from its start, without anyone logged in.

Root gets a system service, other users get a user service. systemd signals only the main process, which then ends the
node before the coordinator.
"""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from weft import config
from weft.config.chain import is_member
from weft.ledger.cometbft.program import find_program
from weft.machine.background import DOWN_S, stop_running
from weft.machine.chain_member import become_member
from weft.machine.joining import Flags, check_invitation, is_here, parse_flags, remembered
from weft.machine.leaving import keep_region_memory, leave_cluster
from weft.machine.lock import running_node, running_pid
from weft.machine.rejoining import readmit
from weft.machine.starting import start_in_background, warn_of_first_start
from weft.machine.supervisor import READY_S
from weft.model.constants import MIGRATION_S_MAX
from weft.model.errors import Misconfigured
from weft.model.escaping import environment_file_value, quote_word, unit_path, unit_pattern
from weft.runtime.command_failed import CommandFailed

UNIT: Final = "weft.service"
SETTINGS_FILE: Final = "service.env"
"""In the data directory: the settings of the shell in which the service was installed."""
_SYSTEM: Final = Path("/etc/systemd/system")
_START_S: Final = 2 * READY_S + 30
"""The coordinator and the node may both be slow. If systemd gives up first, it stops both."""
_COMMAND_S: Final = _START_S + 30
"""Longer than systemd waits for a service to start or to end."""


def install_service(directory: Path, flags: Flags) -> Path:
    """Write and start the unit, and return its path. If that fails, all changes are rolled back."""
    invited = parse_flags(flags)
    # With a path that no unit can name, or without systemd, these fail before anything has changed.
    unit(directory)
    _systemctl("daemon-reload")
    if invited is None and is_member(os.environ, directory):
        find_program(directory)
    if invited is not None:
        readmit(directory, invited, flags.name)
    if config.read_machine(directory) is None:
        warn_of_first_start(directory, begins=invited is None)
    _make_room(directory, invited)
    path = _unit_folder() / UNIT
    before = {one: one.read_bytes() if one.exists() else None for one in (path, directory / SETTINGS_FILE)}
    was_running = running_pid(directory) is not None
    try:
        if was_running:
            click.echo("stopping the running `weft up`; the service replaces it")
            stop_running(directory, click.echo)
        become_member(directory, flags, None)
        with remembered(directory, flags, invited):
            _write_settings(directory)
            _write(path, unit(directory).encode(), mode=0o644)
            _start_unit()
    except BaseException:
        _restore(before, directory, path, was_running=was_running)
        raise
    return path


def remove_service() -> Path:
    """Stop the service, remove its unit and settings, and return the unit's path. Raises CommandFailed."""
    path = _unit_folder() / UNIT
    if not path.exists():
        raise CommandFailed(f"{path} does not exist")
    try:
        _systemctl("disable", "--now", UNIT)
    finally:
        path.unlink()
        with suppress(Misconfigured):
            (config.data_directory(os.environ) / SETTINGS_FILE).unlink(missing_ok=True)
    _systemctl("daemon-reload")
    return path


def _start_unit() -> None:
    """Start the service now and with the machine, or leave it stopped, so that nothing uses the data directory."""
    try:
        _systemctl("daemon-reload")
        _systemctl("enable", "--now", UNIT)
    except BaseException:
        with suppress(CommandFailed):
            _systemctl("disable", "--now", UNIT)
        raise


def _make_room(directory: Path, invited: config.Invitation | None) -> None:
    """Check the cluster to join, and ask if this machine loses anything when the running `weft up` ends."""
    joins = invited is not None and not is_here(directory, invited)
    if invited is not None and joins:
        check_invitation(invited)
    if (pid := running_pid(directory)) is not None:
        settings = config.read_machine(directory) or config.MachineSettings()
        (leave_cluster if joins else keep_region_memory)(pid, running_node(directory, settings), settings)


def _write_settings(directory: Path) -> None:
    """Keep the settings of this shell for the service, the secret as the cluster's own."""
    settings = config.settings_of(os.environ)
    settings.pop("WEFT_DATA_DIR", None)
    if secret := settings.pop("WEFT_SECRET", None):
        config.keep_secret(directory, secret)
    lines = [f"{name}={environment_file_value(text)}\n" for name, text in settings.items()]
    _write(directory / SETTINGS_FILE, "".join(lines).encode(), mode=0o600)


def _write(path: Path, content: bytes, *, mode: int) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode), "wb") as file:  # noqa: PTH123
            file.write(content)
    except OSError as error:
        raise CommandFailed(f"cannot write {path}: {error.strerror}") from error


def _restore(before: dict[Path, bytes | None], directory: Path, unit_file: Path, *, was_running: bool) -> None:
    """Put the files back, and start again what ran before."""
    for path, content in before.items():
        if content is None:
            path.unlink(missing_ok=True)
        else:
            path.write_bytes(content)
    with suppress(CommandFailed):
        _systemctl("daemon-reload")
        if before[unit_file] is not None:
            _systemctl("enable", *(("--now",) if was_running else ()), UNIT)
    if was_running and running_pid(directory) is None:
        start_in_background(directory)
        click.echo("weft: restarted the previous `weft up`", err=True)


def unit(directory: Path) -> str:
    """The text of the unit."""
    # Once this machine takes part in a cluster, an empty directory means that a disk is missing.
    again = " --again" if config.read_machine(directory) is not None else ""
    up = f"{quote_word(unit_path(sys.executable))} -P -m weft.cli up"
    data = unit_path(directory.absolute())
    # Managers of users have no such target; the service then tries again until there is a network.
    network = "" if os.geteuid() else "Wants=network-online.target\nAfter=network-online.target\n"
    return f"""[Unit]
Description=Weft: memory of this machine for the cluster
{network}RequiresMountsFor="{data}"
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={up} --foreground{again}
ExecReload={up} --restart
Environment="WEFT_DATA_DIR={data}"
EnvironmentFile=-{unit_pattern(directory.absolute() / SETTINGS_FILE)}
Restart=on-failure
RestartSec=5
KillMode=mixed
OOMPolicy=continue
TimeoutStartSec={_START_S:.0f}
TimeoutStopSec={MIGRATION_S_MAX + DOWN_S:.0f}
LimitNOFILE=262144
NoNewPrivileges=yes

[Install]
WantedBy={"default.target" if os.geteuid() else "multi-user.target"}
"""


def _unit_folder() -> Path:
    if not os.geteuid():
        return _SYSTEM
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "systemd" / "user"


def scope_flag() -> str:
    """What selects this user's manager in a command of systemd, with a leading space."""
    return " --user" if os.geteuid() else ""


def _systemctl(*arguments: str) -> None:
    """Run systemctl. Raises CommandFailed with its last line."""
    try:
        done = subprocess.run(  # noqa: S603 - systemctl with fixed words
            ["systemctl", *scope_flag().split(), *arguments],  # noqa: S607 - the system's own
            capture_output=True,
            text=True,
            timeout=_COMMAND_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandFailed(f"systemctl {' '.join(arguments)} failed: {error}") from error
    if done.returncode:
        output = done.stderr.strip().splitlines() or ["no output"]
        if os.geteuid() and "connect to bus" in done.stderr:
            raise CommandFailed(
                f"cannot reach this user's systemd: {output[-1]}; log in as this user over ssh or at the console (su "
                "and sudo do not start one), or install the service as root"
            )
        raise CommandFailed(
            f"systemctl {' '.join(arguments)} failed: {output[-1]}; see `journalctl{scope_flag()} -u weft`. Without "
            "systemd, have your supervisor run `weft up --foreground`"
        )
