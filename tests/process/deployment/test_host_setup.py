"""The manual's commands for firewalls, udev, sysctl, nginx and Podman, run as written; `make test-hosts` runs these.

They run on simulated machines, with their own /etc, /run and container storage, so the host keeps its configuration.
"""

import json
import os
import re
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines
from harness.waiting import wait_until
from tests.process.deployment.test_environment_pages import ROOT, block

pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(300)]

JOIN = re.compile(r"weft up --join (\S+)")
WRITE = "import weft; weft.connect().array('x', shape=(1 << 22,), dtype='i8')[:] = 3"
READ = "import weft; print(weft.connect().array('x')[:].sum())"
MAP = """
import weft
with weft.connect().region("r", size="16MiB").attach("exclusive", local="8MiB") as memory:
    memory.numpy("u1")[:] = 2
    print(memory.numpy("u1").sum())
"""


def require(program: str) -> None:
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")


def administer(machine: Machine, script: str) -> str:
    """Run a script as root. Its changes to /etc are visible only to later scripts of the same machine."""
    private = """
        mkdir -p etc.upper etc.work
        mount -t overlay overlay -o "lowerdir=/etc,upperdir=$PWD/etc.upper,workdir=$PWD/etc.work" /etc
        mount -t tmpfs tmpfs /run
    """
    return machine.run("unshare", "--mount", "sh", "-ec", private + script)


def test_firewall_rule_admits_a_cluster(tmp_path: Path) -> None:
    require("ufw")
    rule = block("reference/nodes.md", "", "ufw allow").replace("10.0.0.0/24", "10.77.0.0/24")
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        for machine in (ada, bob):
            administer(machine, "ufw --force enable")
        [invitation] = JOIN.findall(ada.begin_cluster("--lend", "64MiB"))
        probe = f"import socket; socket.create_connection(('{ada.address}', 8080), timeout=1)"
        assert "TimeoutError" in bob.try_run("python", "-c", probe).stderr, "the firewall blocks nothing"

        for machine in (ada, bob):
            administer(machine, rule)
        bob.run("weft", "up", "--join", invitation, "--lend", "64MiB")
        ada.run("python", "-c", WRITE)
        assert int(bob.run("python", "-c", READ)) == 3 << 22


def test_udev_rule_gives_the_group_userfaultfd(tmp_path: Path) -> None:
    require("udevadm")
    if not Path("/dev/userfaultfd").exists():
        pytest.skip("this kernel has no /dev/userfaultfd")
    script = f"""
        mkdir dev && mount -t tmpfs tmpfs dev && cp -a /dev/null /dev/urandom /dev/userfaultfd dev
        mount --move dev /dev
        chown 0:0 /dev/userfaultfd && chmod 600 /dev/userfaultfd
        /lib/systemd/systemd-udevd --daemon >/dev/null 2>&1
        trap 'udevadm control --exit' EXIT
        opens() {{
            setpriv --reuid $1 --regid 65534 --init-groups sh -c ': <>/dev/userfaultfd' && echo yes || echo no
        }}
        opens nobody
        {block("recipes/containers.md", "sh", "groupadd").replace("USER", "nobody")}
        udevadm settle
        opens nobody
        opens daemon
    """
    with machines(tmp_path, "ada") as (ada,):
        assert administer(ada, script).split() == ["no", "yes", "no"]


def test_sysctl_enables_userfaultfd_now_and_at_boot(tmp_path: Path) -> None:
    require("sysctl")
    setting = "/proc/sys/vm/unprivileged_userfaultfd"
    if not Path(setting).exists():
        pytest.skip("this kernel has no userfaultfd")
    # The setting has no namespace, so a file is mounted over it, and the host keeps its value.
    script = f"""
        echo 0 >setting && mount --bind setting {setting}
        sudo() {{ "$@" >/dev/null; }}
        {block("reference/requirements.md", "", "sudo tee")}
        cat {setting}
        echo 0 >{setting}
        sysctl --system --pattern unprivileged_userfaultfd >/dev/null
        cat {setting}
    """
    with machines(tmp_path, "ada") as (ada,):
        assert administer(ada, script).split() == ["1", "1"]


def test_nginx_serves_the_cluster_over_https(tmp_path: Path) -> None:
    require("nginx")
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        [invitation] = JOIN.findall(ada.begin_cluster("--lend", "64MiB"))
        (ada.home / "weft.conf").write_text(block("recipes/nginx.md", "nginx", "proxy_pass"))
        script = """
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=weft -addext subjectAltName=DNS:weft.example.com \\
                -keyout /etc/ssl/private/weft.key -out /etc/ssl/certs/weft.pem
            cp /etc/ssl/certs/weft.pem .
            cp weft.conf /etc/nginx/conf.d
            mount -t tmpfs tmpfs /var/log/nginx && mount -t tmpfs tmpfs /var/lib/nginx
            nginx && cat /run/nginx.pid
        """
        nginx = int(administer(ada, script))
        try:
            client = f"""
                echo {ada.address} weft.example.com >>/etc/hosts
                export WEFT_COORDINATOR=https://weft.example.com WEFT_SECRET={invitation.partition("@")[0]}
                export SSL_CERT_FILE={ada.home}/weft.pem no_proxy='*'
                python -c "{WRITE}" && python -c "{READ}"
            """
            assert int(administer(bob, client)) == 3 << 22
        finally:
            os.kill(nginx, signal.SIGTERM)


def podman_shell(home: Path, volumes: list[str]) -> tuple[str, ...]:
    """Return a command that runs a script with a Podman whose storage is in `home`."""
    (home / "containers.conf").write_text(
        f"[containers]\ndefault_ulimits = []\nnetns = 'host'\nvolumes = {json.dumps(volumes)}\n"
        f'[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\ntmp_dir = "{home}/podman"\n'
    )
    (home / "storage.conf").write_text(
        f'[storage]\ndriver = "vfs"\ngraphroot = "{home}/graph"\nrunroot = "{home}/run"\n'
    )
    # `ip netns exec` hides /sys/fs/cgroup, which the container runtime needs. So return to this mount namespace.
    enter = ("nsenter", f"--mount=/proc/{os.getpid()}/ns/mnt", f"--wdns={home}")
    files = (f"CONTAINERS_CONF={home}/containers.conf", f"CONTAINERS_STORAGE_CONF={home}/storage.conf")
    return (*enter, "env", *files, "sh", "-ec")


@contextmanager
def podman(machine: Machine) -> Iterator[tuple[str, ...]]:
    """Yield a command that runs a script with an image named `weft`.

    To save time, the image has only the Containerfile's settings, and the programs are mounted.
    """
    home = machine.home
    folders = dict.fromkeys(("/usr", sys.base_prefix, sys.prefix, ROOT))
    shell = podman_shell(home, [f"{path}:{path}:ro" for path in folders])
    (image := home / "image").mkdir()
    for name in ("bin", "lib", "lib64"):
        (image / name).symlink_to(f"usr/{name}")
    (image / "tmp").mkdir()
    containerfile = (ROOT / "containers" / "Containerfile").read_text()
    settings = re.findall(r"^(?:ENV|VOLUME|ENTRYPOINT|CMD) .*", containerfile, re.MULTILINE)
    lines = ["FROM scratch", "COPY . /", *(line.replace("/opt/weft", sys.prefix) for line in settings)]
    (image / "Containerfile").write_text("\n".join(lines))
    machine.run(*shell, "podman build -t weft image")
    try:
        yield shell
    finally:
        machine.run(*shell, "podman rm --all --force --time 0")


def test_podman_commands_form_a_cluster(tmp_path: Path) -> None:
    require("podman")
    *_, start, invite = block("recipes/containers.md", "sh", "make wheel").splitlines()
    with machines(tmp_path, "ada", "bob") as (ada, bob), podman(ada) as on_ada, podman(bob) as on_bob:
        ada.run(*on_ada, start)
        wait_until(lambda: " lending " in ada.run(*on_ada, "podman logs weft 2>&1"))
        [invitation] = JOIN.findall(ada.run(*on_ada, invite))
        bob.run(*on_bob, f"{start} up --foreground --join {invitation}")
        wait_until(lambda: " lending " in bob.run(*on_bob, "podman logs weft 2>&1"))
        assert int(bob.run(*on_bob, 'podman exec weft python -c "$0"', MAP)) == 2 << 24


def test_podman_secret_is_the_cluster_secret(tmp_path: Path) -> None:
    require("podman")
    with machines(tmp_path, "ada", "bob") as (ada, bob), podman(ada) as on_ada:
        ada.run(*on_ada, block("recipes/containers.md", "sh", "podman secret"))
        wait_until(lambda: " lending " in ada.run(*on_ada, "podman logs weft 2>&1"))
        secret = ada.run(*on_ada, "podman exec weft cat /run/secrets/weft-secret").strip()
        bob.run("weft", "up", "--join", f"{secret}@{ada.address}", "--lend", "64MiB")
        assert len(json.loads(bob.run("weft", "status", "--json"))["cluster"]["members"]) == 2
