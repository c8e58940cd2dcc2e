"""`weft service install`, with a systemctl that a test controls."""

import os
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from weft import config
from weft.cli.__main__ import weft
from weft.cli.chain import found
from weft.config.machine_key import open_machine_key
from weft.ledger.cometbft.program import find_program
from weft.machine import service
from weft.machine.service import SETTINGS_FILE, UNIT
from weft.machine.supervisor import READY_S


@pytest.fixture
def systemctl(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """Put a systemctl first on the path that fails for the word in the file `refused`, and logs what it is told."""
    program = tmp_path / "bin" / "systemctl"
    program.parent.mkdir()
    program.write_text(f"""#!/bin/sh
echo "$*" >>{tmp_path}/told
case "$*" in *"$(cat {tmp_path}/refused)"*) echo "it did not start" >&2; exit 1;; esac
""")
    program.chmod(0o755)
    (tmp_path / "refused").write_text("nothing")
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setattr(service, "_SYSTEM", tmp_path / "config/systemd/user")
    for variable in ("WEFT_SECRET", "WEFT_COORDINATOR"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path / "data"))
    return tmp_path


@pytest.fixture
def running(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Pretend that `weft up` runs, and record what happens to it."""
    done: list[str] = []
    monkeypatch.setattr(service, "running_pid", lambda _: None if done[-1:] == ["stopped"] else 7)
    monkeypatch.setattr(service, "keep_region_memory", lambda *_: None)
    monkeypatch.setattr(service, "stop_running", lambda *_: done.append("stopped"))
    monkeypatch.setattr(service, "start_in_background", lambda _: done.append("started"))
    return done


def install(*flags: str) -> Result:
    return CliRunner().invoke(weft, ["service", "install", *flags])


def test_service_takes_over_settings_of_shell(systemctl: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(systemctl)
    monkeypatch.setenv("WEFT_TLS_CA", "certs/ca.pem")
    monkeypatch.setenv("WEFT_CLUSTER", "the $quiet one")
    monkeypatch.setenv("WEFT_SECRET", "'hunter2'")
    assert install("--name", "ada").exit_code == 0
    data = systemctl / "data"
    assert f"EnvironmentFile=-{data}/{SETTINGS_FILE}\n" in (systemctl / "config/systemd/user" / UNIT).read_text()
    settings = (data / SETTINGS_FILE).read_text()
    assert f"WEFT_TLS_CA={systemctl}/certs/ca.pem\n" in settings
    assert 'WEFT_CLUSTER="the \\$quiet one"\n' in settings
    assert "hunter2" not in settings
    assert config.find_secret({}, data) == b"'hunter2'", "quotes belong to the secret, as in every other process"

    assert CliRunner().invoke(weft, ["service", "remove"]).exit_code == 0
    assert not (data / SETTINGS_FILE).exists()


@pytest.mark.parametrize(("refused", "expected"), [("daemon-reload", []), ("enable", ["stopped", "started"])])
def test_failed_installation_changes_nothing(
    systemctl: Path, running: list[str], refused: str, expected: list[str]
) -> None:
    (systemctl / "refused").write_text(refused)
    result = install("--name", "ada")
    assert result.exit_code == 1
    assert "it did not start" in result.stderr
    assert running == expected
    assert not list(systemctl.rglob("*.service")), "the unit was left"
    assert not list((systemctl / "data").glob("*")), "settings were left"


def test_unit_returns_to_cluster_and_waits_for_disk(tmp_path: Path) -> None:
    assert "--again" not in service.unit(tmp_path), "a first start begins a cluster"
    config.store_machine(tmp_path, config.MachineSettings())
    unit = service.unit(tmp_path)
    assert "up --foreground --again\n" in unit
    assert f'RequiresMountsFor="{tmp_path}"\n' in unit


def test_member_of_a_chain_remembers_its_engine_for_the_service(
    systemctl: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (program := tmp_path / "bin" / "cometbft").write_text("#!/bin/sh\necho 0.38.26\n")
    program.chmod(0o700)
    directory = config.data_directory(os.environ)
    keys = [open_machine_key(one).public.hex() for one in (directory, tmp_path / "b", tmp_path / "c", tmp_path / "d")]
    members = [f"{key}@host{number}" for number, key in enumerate(keys)]
    assert CliRunner().invoke(found, [str(tmp_path / "file"), *members]).exit_code == 0
    monkeypatch.setenv("WEFT_CHAIN", str(tmp_path / "file"))
    assert install().exit_code == 0
    assert "WEFT_CHAIN" not in (directory / service.SETTINGS_FILE).read_text(), "the file may be deleted or outdated"
    monkeypatch.setenv("PATH", "/nowhere")
    assert find_program(config.data_directory(os.environ)) == str(program)


@pytest.mark.parametrize("name", ['a"b', "a\\tb", "a\nExecStartPre=/bin/true\n#", "caf\udce9"])
@pytest.mark.parametrize("command", ["show", "install"])
def test_path_that_no_unit_can_name_is_refused(
    systemctl: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, command: str
) -> None:
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path / name))
    result = CliRunner().invoke(weft, ["service", command])
    assert (result.exit_code, result.stdout) == (1, "")
    assert "a systemd unit cannot name" in result.stderr
    assert not (tmp_path / name).exists()


def test_unit_escapes_specifiers_and_wildcards(tmp_path: Path) -> None:
    lines = service.unit(tmp_path / "ada's 100% [1]").splitlines()
    assert f'Environment="WEFT_DATA_DIR={tmp_path}/ada\'s 100%% [1]"' in lines
    assert f"EnvironmentFile=-{tmp_path}/ada's 100%% [[]1]/service.env" in lines


def test_systemd_waits_for_a_slow_coordinator_and_a_slow_node(tmp_path: Path) -> None:
    settings = dict(line.split("=", 1) for line in service.unit(tmp_path).splitlines() if "=" in line)
    assert 2 * READY_S < int(settings.get("TimeoutStartSec", 90)) < service._COMMAND_S
