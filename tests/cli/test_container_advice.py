"""In a container, errors lead with the flag that works there."""

import os
import re
from dataclasses import dataclass, field

import pytest
from click.testing import CliRunner

from weft import _native
from weft.cli.__main__ import weft
from weft.cli.doctor import command as doctor
from weft.cli.doctor.finding import ok
from weft.cli.doctor.programs import check_guests
from weft.cli.doctor.userfaultfd import check_userfaultfd
from weft.runtime import privileges
from weft.runtime.paging_obstacles import DEVICE, find_userfaultfd_obstacle

BLOCKED = {"userfaultfd": False, "userfaultfd_error": "Operation not permitted (os error 1)", "signal_paging_error": ""}
DOCKERS_CAPABILITIES = 0xA80425FB


@dataclass
class Container:
    """By default, root in `docker run` without flags. Only root can open its devices."""

    user: int = 0
    release: str = "6.1.0-18-amd64"
    seccomp: int = 2
    devices: list[str] = field(default_factory=list)


@pytest.fixture(autouse=True)
def container(monkeypatch: pytest.MonkeyPatch) -> Container:
    made, real_access = Container(), os.access

    def access(path: str, mode: int) -> bool:
        if str(path).startswith("/dev/"):
            return path in made.devices and (mode == os.F_OK or made.user == 0)
        return path == "/.dockerenv" or real_access(path, mode)

    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setattr(os, "access", access)
    monkeypatch.setattr(os, "geteuid", lambda: made.user)
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Linux", "host", made.release, "", "x86_64")))
    monkeypatch.setattr(privileges, "_status", lambda name: made.seccomp if name == "Seccomp" else DOCKERS_CAPABILITIES)
    monkeypatch.setattr(_native, "machine_report", lambda: BLOCKED)
    return made


def advised_flags(*arguments: str) -> list[str]:
    failed = CliRunner().invoke(weft, arguments)
    assert failed.exit_code == 1
    assert "sysctl" not in failed.stderr
    return re.findall(r"`(--[^`]+)`", failed.stderr)


@pytest.mark.parametrize(
    ("started", "flags"),
    [
        (Container(), [f"--device {DEVICE}"]),
        (Container(release="5.15.0"), ["--security-opt seccomp=unconfined"]),
        (Container(user=1000), ["--security-opt seccomp=unconfined", f"--user 0 --device {DEVICE}"]),
        (Container(user=1000, devices=[DEVICE]), ["--security-opt seccomp=unconfined", "--group-add"]),
    ],
)
def test_run_names_only_flags_that_help(started: Container, flags: list[str], container: Container) -> None:
    vars(container).update(vars(started))
    assert advised_flags("run", "--", "sh") == flags


def test_pod_is_told_its_seccomp_profile(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "kubernetes.invalid")
    assert "seccompProfile.type: Unconfined" in str(find_userfaultfd_obstacle(BLOCKED))


def test_no_flag_is_advised_if_the_kernel_lacks_the_call(container: Container) -> None:
    container.seccomp = 0
    report = BLOCKED | {"userfaultfd_error": "Function not implemented (os error 38)"}
    assert str(find_userfaultfd_obstacle(report)).startswith("this kernel or sandbox has no userfaultfd")


@pytest.mark.parametrize("devices", [[], ["/dev/fuse"]])
def test_mount_names_all_flags_at_once_and_the_alternative(devices: list[str], container: Container) -> None:
    container.devices = devices
    assert advised_flags("mount", "folder")[0] == "--device /dev/fuse --cap-add SYS_ADMIN"
    assert "weftcache::" in CliRunner().invoke(weft, ["mount", "folder"]).stderr


def test_guests_need_userfaultfd_even_as_root() -> None:
    assert f"`--device {DEVICE}`" in check_guests().remedy
    assert advised_flags("guest", "qemu", "--", "-m", "64") == [f"--device {DEVICE}"]


@pytest.mark.parametrize("cause", ["", "/proc/self/mem is read-only"])
def test_doctor_lists_what_works_first(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    findings = [*check_userfaultfd(BLOCKED | {"signal_paging_error": cause}), ok("page size", "4 KiB")]
    monkeypatch.setattr(doctor, "examine", lambda _coordinator: findings)

    result = CliRunner().invoke(weft, ["doctor"])

    summary, _, first, *_ = result.stdout.splitlines()
    assert summary.startswith("works here: arrays")
    assert first.startswith("ok")
    assert ("mapped regions" in summary, result.exit_code) == ((False, 1) if cause else (True, 0))
    assert re.search(rf"missing +userfaultfd .*\n.*{cause}\n +start the container with `--device ", result.stdout)
