"""A cluster with certificates: pages and objects move encrypted, and connections without a valid certificate fail."""

import contextlib
import hashlib
import json
import os
import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from click.testing import CliRunner

import weft
from tests.process.conftest import DEADLINE_S, MIB, PROGRAMS, UNENCRYPTED
from tests.process.recording_proxy import RecordingProxy
from weft.cli.__main__ import weft as command
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.runtime.command_failed import CommandFailed

pytestmark = pytest.mark.process

NO_CERTIFICATE = {"WEFT_TLS_CA": "", "WEFT_TLS_CERT": "", "WEFT_TLS_KEY": ""}
# Without this, processes of one machine would use ipc instead of the network.
OVER_TCP = {"WEFT_TRANSPORT": "tcp"}


def issue_certificate(directory: Path, *names: str) -> dict[str, str]:
    """Issue a machine's certificate, and return the variables that name its files."""
    for arguments in (["init", str(directory)], ["issue", str(directory), *names]):
        if arguments[0] == "issue" or not directory.exists():
            assert CliRunner().invoke(command, ["tls", *arguments]).exit_code == 0
    return {
        "WEFT_TLS_CA": str(directory / "ca.pem"),
        "WEFT_TLS_CERT": str(directory / f"{names[0]}.pem"),
        "WEFT_TLS_KEY": str(directory / f"{names[0]}.key"),
    }


@dataclass
class ProxiedCluster:
    """Two nodes behind recording proxies."""

    crew: Crew
    url: str
    proxies: list[RecordingProxy]

    def start_program(self, seed: str, environment: dict[str, str]) -> Child:
        """Start a program that puts, gets, writes and faults with these certificates."""
        program = str(PROGRAMS / "secure.py")
        return self.crew.start("secure", program, seed, environment={COORDINATOR: self.url, **environment})

    def was_recorded(self, part: bytes) -> bool:
        return any(part in proxy.traffic for proxy in self.proxies)


@contextlib.contextmanager
def proxied_cluster(nodes_with: dict[str, str], environment: dict[str, str] = OVER_TCP) -> Iterator[ProxiedCluster]:
    """Two nodes that keep objects and lend memory, each reachable only through a recording proxy."""
    secret = secrets.token_hex(32)
    with contextlib.ExitStack() as stack:
        crew = stack.enter_context(Crew({"WEFT_SECRET": secret, **environment, **nodes_with}, without=OWN_SETTINGS))
        url = start_coordinator(crew, UNENCRYPTED)
        nodes = [start_node(crew, name, url, 64 * MIB) for name in ("a", "b")]
        cluster = stack.enter_context(weft.connect(url, secret=secret, holder="tests"))
        proxies = [RecordingProxy(node.port) for node in nodes]
        for node, proxy in zip(nodes, proxies, strict=True):
            stack.callback(proxy.close)
            cluster.ask(cluster.coordinator.register_endpoint(node.name, "127.0.0.1", proxy.port))
        yield ProxiedCluster(crew, url, proxies)


def test_tls_encrypts_pages_and_objects(
    tmp_path: Path,
) -> None:
    with proxied_cluster(issue_certificate(tmp_path / "certificates", "a", "b")) as cluster:
        child = cluster.start_program("a secret", issue_certificate(tmp_path / "certificates", "c"))
        assert child.line_with("put_and_get", DEADLINE_S) == "put_and_get: done"
        assert child.line_with("write_and_fault", DEADLINE_S) == "write_and_fault: done"
        content = hashlib.shake_256(b"a secret").digest(3 * MIB)
        assert sum(len(proxy.traffic) for proxy in cluster.proxies) > 6 * MIB
        assert not any(cluster.was_recorded(content[start : start + 16]) for start in range(0, len(content), 64 * 1024))
        # A region's name, the magic bytes of a frame, and the sender's name.
        assert not any(cluster.was_recorded(part) for part in (b"secure", b"WEFT\x01", b"weft:a"))


CACHE_PROGRAM = """
import weft
with weft.connect() as cluster, cluster.cache("prompts", timeout=20) as cache:
    block = bytes(range(256)) * 4096
    print("found:", cache.write("a secret key", block) and cache.read("a secret key") == block)
"""


def test_tls_encrypts_keys_and_blocks_of_caches(tmp_path: Path) -> None:
    with proxied_cluster(issue_certificate(tmp_path / "certificates", "a", "b")) as cluster:
        environment = {COORDINATOR: cluster.url, **issue_certificate(tmp_path / "certificates", "c")}
        child = cluster.crew.start("cache", "-c", CACHE_PROGRAM, environment=environment)
        assert child.line_with("found:", DEADLINE_S) == "found: True"
        assert sum(len(proxy.traffic) for proxy in cluster.proxies) > 2 * MIB
        assert not any(cluster.was_recorded(part) for part in (b"a secret key", bytes(range(100, 132))))


def test_status_and_bench_show_tls(tmp_path: Path) -> None:
    machine = {
        "WEFT_SECRET": secrets.token_hex(32),
        **OVER_TCP,
        **issue_certificate(tmp_path / "certificates", "a", "b", "c"),
    }
    with Crew(machine, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        for name in ("a", "b"):
            start_node(crew, name, url, 4 * MIB)

        def run_cli(*arguments: str) -> str:
            command = [sys.executable, "-m", "weft.cli", *arguments, "--coordinator", url]
            environment = {**os.environ, "COLUMNS": "200", **machine}
            return subprocess.run(
                command, capture_output=True, text=True, timeout=DEADLINE_S, check=True, env=environment
            ).stdout

        figures = json.loads(run_cli("bench", "transfer", "--to", "a", "--json"))
        assert {figure["transport"] for figure in figures} == {"tcp with tls"}
        end = time.monotonic() + DEADLINE_S
        # Nodes measure their connections to each other within moments.
        while (shown := run_cli("status", "--peers")).count("tcp with tls") < 2:
            assert time.monotonic() < end, shown
        members = json.loads(run_cli("status", "--json"))["cluster"]["members"]
        assert [(peer["transport"], peer["tls"]) for one in members for peer in one["peers"]] == [("tcp", True)] * 2


def test_local_peers_with_certificates_use_ipc(tmp_path: Path) -> None:
    with proxied_cluster(
        issue_certificate(tmp_path / "certificates", "a", "b"), environment={"WEFT_TRANSPORT": ""}
    ) as cluster:
        child = cluster.start_program("a secret", issue_certificate(tmp_path / "certificates", "c"))
        assert child.line_with("put_and_get", DEADLINE_S) == "put_and_get: done"
        assert child.line_with("write_and_fault", DEADLINE_S) == "write_and_fault: done"
        assert not cluster.was_recorded(hashlib.shake_256(b"a secret").digest(16))


def test_traffic_without_certificates_is_readable() -> None:
    with proxied_cluster({}) as cluster:
        child = cluster.start_program("a secret", {})
        assert child.line_with("put_and_get", DEADLINE_S) == "put_and_get: done"
        assert child.line_with("write_and_fault", DEADLINE_S) == "write_and_fault: done"
        content = hashlib.shake_256(b"a secret").digest(3 * MIB)
        assert cluster.was_recorded(content[:16])
        assert cluster.was_recorded(b"WEFT\x01")


def test_program_without_certificates_is_told_settings(tmp_path: Path) -> None:
    with proxied_cluster(issue_certificate(tmp_path / "certificates", "a", "b")) as cluster:
        child = cluster.start_program("a secret", NO_CERTIFICATE)
        line = child.line_with("write_and_fault", DEADLINE_S)
        assert "write_and_fault: tls_mismatch: " in line
        assert "accepts only TLS; set WEFT_TLS_CA, WEFT_TLS_CERT and WEFT_TLS_KEY here as well" in line
        content = hashlib.shake_256(b"a secret").digest(3 * MIB)
        assert not cluster.was_recorded(content[:16])


def test_program_of_other_authority_is_refused(tmp_path: Path) -> None:
    with proxied_cluster(issue_certificate(tmp_path / "ours", "a", "b")) as cluster:
        child = cluster.start_program("a secret", issue_certificate(tmp_path / "theirs", "c"))
        line = child.line_with("write_and_fault", DEADLINE_S)
        assert "write_and_fault: certificate_refused: " in line
        assert "a different CA signed it; give every machine the same WEFT_TLS_CA" in line


def test_node_rejects_certificate_of_another_name(tmp_path: Path) -> None:
    certificates = issue_certificate(tmp_path / "certificates", "a")
    with Crew({"WEFT_SECRET": "s" * 32, **certificates}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        with pytest.raises(CommandFailed, match=r"WEFT_TLS_CERT is for a, but this node is b; .*weft tls issue"):
            start_node(crew, "b", url, 64 * MIB)
