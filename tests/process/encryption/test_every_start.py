"""Every documented way to start a cluster keeps its data and credentials from the network and from other users."""

import json
import secrets
import shlex
import sys
from contextlib import ExitStack

import pytest

from harness.chain import cometbft_path
from harness.journal_servers import PostgresServer, nats_program
from harness.machines import DEADLINE_S
from harness.network import machines
from harness.waiting import wait_until
from tests.process.conftest import PROGRAMS
from tests.process.encryption.capture import captured
from weft.model.grant import http_token, read_only_token

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

DATA = ".local/share/weft"
JOB = """
import os, sys, weft
marker = os.environ["MARKER"]
weft.connect().array(marker, 4096, f"S{len(marker)}")[:] = marker.encode()
weft.connect().put(marker.encode() * 100)
paged = [b"x" * number for number in range(1 << 20, (1 << 20) + 100)]
print("stored", flush=True)
sys.stdin.readline()
"""


class Site:
    """`ada` has a coordinator and lends. The job runs on `worker`. All output goes to files that anyone can read."""

    def __init__(self, hosts, stack):
        self.hosts, self.stack = hosts, stack
        self.ada, self.worker = hosts[:2]
        self.variables = {}
        self.passwords = []
        for host in hosts:
            # As a volume, or systemd's StateDirectory.
            (host.home / DATA).mkdir(parents=True)
            host.run("chmod", "-R", "755", ".")

    def command(self, typed):
        """The variables are in a private file, because `ps` shows those of `env`."""
        (path := self.ada.home.parent / f"variables-{secrets.token_hex(8)}").touch(0o600)
        path.write_text("".join(f"export {name}={shlex.quote(value)}\n" for name, value in self.variables.items()))
        return "sh", "-c", f"umask 022; . {path}; exec {typed}"

    def run(self, host, typed):
        host.run(*self.command(f"{typed} >>batch.log 2>&1"))

    def serve(self, host, typed, ready):
        self.stack.enter_context(host.service(typed, *self.command(f"{typed} >>batch.log 2>&1"))).launch()
        wait_until(lambda: (log := host.home / "batch.log").exists() and ready in log.read_text())

    def join(self):
        invitation = self.ada.run(*self.command("weft join")).partition("--join ")[2].split()[0]
        self.variables.pop("WEFT_JOURNAL", None)
        self.worker.run(*self.command(f"weft up --lend 0 --join {invitation}"))


def up(site):
    site.run(site.ada, "weft up --lend 512MiB")
    site.join()


def up_on_postgres(site):
    server = site.stack.enter_context(PostgresServer(machine=site.ada))
    site.variables["WEFT_JOURNAL"] = f"postgres://weft@{site.ada.address}:{server.port}/postgres"
    site.variables["WEFT_SECRET"] = secrets.token_hex(32)
    up(site)


def coordinator_and_node(site, flags=""):
    """As the recipes for systemd and Kubernetes do."""
    site.variables |= {"WEFT_SECRET": secrets.token_hex(32), "WEFT_COORDINATOR": f"http://{site.ada.address}:8080"}
    site.serve(site.ada, f"weft coordinator --host 0.0.0.0 {flags}", "listening on")
    site.serve(site.ada, "weft node --lend 512MiB --drain-ms 0", " lending ")


def coordinator_on_nats(site):
    site.passwords.append(password := secrets.token_hex(8))
    (store := site.ada.home / "nats").mkdir(0o700)
    settings = (
        f"jetstream {{ store_dir: nats, sync_interval: always }}, authorization {{ user: u, password: p{password} }}"
    )
    (store / "server.conf").write_text(settings)
    site.serve(site.ada, f"{nats_program()} -a 127.0.0.1 -m 8222 -c nats/server.conf", "Server is ready")
    coordinator_and_node(site, f"--journal nats://u:p{password}@127.0.0.1:4222?monitor=127.0.0.1:8222")


def cloud_profile(site):
    site.passwords.append(token := secrets.token_hex(32))
    site.variables |= {"ORCHESTRATORD_CLOUD_PROFILE": "true", "LLORCH_API_TOKEN": token}
    coordinator_and_node(site)


def loopback(site):
    site.serve(site.ada, "weft coordinator", "listening on")
    site.serve(site.ada, "weft node --lend 512MiB --drain-ms 0", " lending ")
    site.worker = site.ada


def chain(site):
    site.variables["PATH"] = cometbft_path()
    members = " ".join(host.run("weft", "chain", "key").strip() for host in site.hosts)
    site.run(site.ada, f"weft chain found chain.json {members}")
    site.variables["WEFT_CHAIN"] = str(site.ada.home / "chain.json")
    starts = [
        host.start(*site.command(f"weft up --lend {512 * (host is site.ada)}MiB >>batch.log 2>&1"))
        for host in site.hosts
    ]
    for start in starts:
        with start:
            assert start.wait(3 * DEADLINE_S) == 0
    del site.variables["WEFT_CHAIN"]
    wait_until(lambda: "512.0 MiB" in site.ada.try_run("weft", "node", "list").stdout)


def found_by_other_user(host, words, job):
    """The kernel shows every user the arguments of the job's own processes, with Weft or without."""
    processes = []
    for process in host.processes():
        arguments = host.try_run("cat", f"/proc/{process}/cmdline").stdout
        if job not in arguments:
            processes.append(str(process))
    with host.start(sys.executable, str(PROGRAMS / "other_user.py"), str(host.home), *processes) as search:
        found, _ = search.communicate(" ".join(words), DEADLINE_S)
    assert search.returncode == 0
    return found.splitlines()


@pytest.mark.parametrize(
    "start", [up, up_on_postgres, coordinator_and_node, coordinator_on_nats, cloud_profile, loopback, chain]
)
def test_nothing_leaks(tmp_path, start):
    names = ("ada", "bob", "cyd", "dee")[: 4 if start is chain else 2]
    marker, password = secrets.token_hex(8), secrets.token_hex(8)
    with machines(tmp_path, *names) as hosts, ExitStack() as stack:
        site = Site(hosts, stack)
        ada = site.ada
        with captured(ada) as packets:
            start(site)
            secret = ada.run(*site.command("weft secret show")).strip()
            token = http_token(secret.encode())
            words = [marker, password, secret, token, *site.passwords]
            site.variables |= {"MARKER": marker, "WEFT_COMPRESSION": "off"}
            (site.worker.home / "job.py").write_text(JOB)
            typed = f"weft run --local 96MiB --remote 256MiB -- {sys.executable} job.py -p{password} --key {password}"
            with site.worker.start(*site.command(typed)) as job:
                assert job.stdout.readline() == "stored\n"

                def dashboard():
                    header = f"Authorization: Bearer {read_only_token(token)}"
                    return ada.run("curl", "-sfL", "--noproxy", "*", "-H", header, "127.0.0.1:8080/overview")

                if start is not chain:  # Only its writer knows the jobs.
                    wait_until(lambda: json.loads(dashboard())["jobs"])
                    assert ("job.py" in dashboard(), password in dashboard()) == (True, False)
                (ada.home / "control").write_text(marker)
                (ada.home / "control").chmod(0o644)
                assert found_by_other_user(ada, words, "job.py") == [f"control {marker}"]
        assert [word for word in words if word.encode() in packets] == []
        assert start is loopback or len(packets) > 4096 * len(marker)
        assert "encryption: on" in site.worker.run(*site.command("weft status"))
