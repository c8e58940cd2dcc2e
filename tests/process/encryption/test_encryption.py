"""Encryption by default, as a listener between two machines sees it, and switching a cluster that runs."""

import json
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines
from harness.waiting import wait_until
from tests.process.encryption.capture import captured
from tests.process.manual.test_readme import PROGRAMS
from tests.process.transfers.test_c_and_python import PAGER, built_libweft
from weft.model.grant import http_token

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

KINDS = ("region", "array", "cache", "object", "transfer", "heap")
STORE = """
import subprocess, sys, numpy, weft
marked = lambda kind: f"<{kind} {sys.argv[1]}>".encode().ljust(64) * 65536
cluster = weft.connect()
with cluster.region("named-" + sys.argv[1], size="4MiB").attach("exclusive") as memory:
    memory.write(0, marked("region"))
cluster.array(sys.argv[1], 4 << 20, "u1")[:] = numpy.frombuffer(marked("array"), "u1")
assert cluster.cache("c", timeout=10).write(sys.argv[1], marked("cache"))
assert cluster.get(cluster.put(marked("object"), replicas=2)) == marked("object")
heap = f"data = [bytearray({marked('heap')[:64]!r} * 65536) for _ in range(24)]; assert data[0] == data[-1]"
subprocess.run(["weft", "run", "--library", "--local", "16MiB", "--", sys.executable, "-c", heap], check=True)
"""
RECEIVE = """
import sys, weft
with weft.Endpoint(host="0.0.0.0", port=7000) as endpoint:
    print("listening", flush=True)
    sys.stdin.readline()
"""
SEND = """
import sys, weft
with weft.Endpoint() as endpoint:
    endpoint.connect((sys.argv[2], 7000)).notify(b"n", f"<transfer {sys.argv[1]}>".encode()).wait()
"""
HOLD = """
import sys, weft
cluster = weft.connect()
array, cache = cluster.array("held", 1 << 20, "u1"), cluster.cache("held", timeout=10)
with cluster.region("held-region", size="4MiB").attach("exclusive") as memory:
    before = bytes(16)
    for line in sys.stdin:
        word = line.strip().encode().ljust(16)
        assert bytes(array[:16]) == memory.read(0, 16) == before
        memory.write(0, before := word)
        memory.flush()
        array[:16] = list(word)
        assert cache.write(word.decode(), word) and cache.read(word.decode()) == word
        print("stored", flush=True)
"""
READ_PAGE = """
import ctypes, mmap, weft
memory = mmap.mmap(-1, 16 * 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
base = ctypes.addressof(ctypes.c_char.from_buffer(memory))
with weft.start_pager(base, len(memory), 0, 2, "http://127.0.0.1:8080") as pager:
    pager.set_owner(3, weft.Remote(1))
    print(memory[3 * 4096 : 3 * 4096 + 5].decode())
"""
PLAINLY = ("env", "WEFT_COMPRESSION=off", "WEFT_COMPRESSED_TIER=off")


def begin(ada: Machine, bob: Machine, *flags: str) -> str:
    """Start a cluster in which only ada lends, and return its secret."""
    invitation = ada.begin_cluster("--lend", "900MiB", *flags).partition("--join ")[2].split()[0]
    bob.run("weft", "up", "--lend", "0", "--join", invitation)
    return invitation.partition("@")[0]


def store_everything(ada: Machine, bob: Machine, marker: str) -> None:
    bob.run(*PLAINLY, sys.executable, "-c", STORE, marker)
    with ada.start(sys.executable, "-c", RECEIVE) as receiver:
        assert receiver.stdout is not None
        assert receiver.stdout.readline() == "listening\n"
        bob.run(*PLAINLY, sys.executable, "-c", SEND, marker, ada.address)


def readable(packets: bytearray, marker: str, secret: str) -> set[str]:
    wanted = {kind: f"<{kind} {marker}>" for kind in KINDS}
    wanted |= {"name": f"named-{marker}", "token": http_token(secret.encode()), "secret": secret}
    return {kind for kind, text in wanted.items() if text.encode() in packets}


def store(holder: "subprocess.Popen[str]", word: str) -> None:
    assert holder.stdin is not None
    assert holder.stdout is not None
    print(word, file=holder.stdin, flush=True)
    assert holder.stdout.readline() == "stored\n"


def test_listener_learns_nothing_from_a_default_cluster(tmp_path: Path) -> None:
    with machines(tmp_path, "ada", "bob", "cyd") as (ada, bob, cyd):
        with captured(ada) as packets:
            secret = begin(ada, bob)
            store_everything(ada, bob, "secret")
            # This machine has no file that says that the cluster is encrypted.
            only_variables = ("env", f"WEFT_COORDINATOR=http://{ada.address}:8080")
            status = cyd.run(*only_variables, f"WEFT_SECRET={secret}", "weft", "status")
            cyd.run(*only_variables, f"WEFT_TOKENS={http_token(secret.encode())}", "weft", "region", "list")
            wrong = cyd.try_run(*only_variables, "WEFT_SECRET=another", "weft", "status")
        assert len(packets) > 80 << 20
        assert readable(packets, "secret", secret) == set()
        assert "encryption: on (TLS 1.3), to all nodes and to the coordinator" in status
        assert (wrong.returncode, "has a different secret" in wrong.stderr) == (1, True), wrong.stderr
        curl = ("curl", "--silent", "--header", f"Authorization: Bearer {http_token(secret.encode())}")
        assert "named-secret" in cyd.run(*curl, f"http://{ada.address}:8080/regions")


@pytest.mark.long
def test_listener_learns_nothing_from_the_programs_of_the_readme(tmp_path: Path) -> None:
    for flags, is_readable in ((("--no-encryption",), True), ((), False)):
        (folder := tmp_path / str(is_readable)).mkdir()
        with machines(folder, "ada", "bob") as (ada, bob):
            with captured(ada) as packets:
                secret = begin(ada, bob, *flags)
                for program in PROGRAMS:
                    bob.run(*PLAINLY, sys.executable, "-c", program)
            ones = struct.pack("f", 1.0) * 4
            assert (ones in packets, "token" in readable(packets, "", secret)) == (is_readable, is_readable)


def test_running_cluster_is_switched_with_a_program_attached(tmp_path: Path) -> None:
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        with captured(ada) as packets:
            secret = begin(ada, bob, "--no-encryption")
            store_everything(ada, bob, "open")
        assert readable(packets, "open", secret) == {*KINDS, "name", "token"}
        assert "encryption: off, with checksums" in bob.run("weft", "status")
        assert "run this on the coordinator's machine" in bob.try_run("weft", "encryption", "on").stderr
        with bob.start(*PLAINLY, sys.executable, "-c", HOLD) as holder:
            store(holder, "first")
            assert "encryption: on" in ada.run("weft", "encryption", "on")
            store(holder, "second")
            with captured(ada) as packets:
                store(holder, "<array later>")
            assert readable(packets, "later", secret) == set()
            wait_until((bob.home / ".local/share/weft/encryption").exists)
            assert "encryption: off" in ada.run("weft", "encryption", "off")
            store(holder, "last")
        assert holder.returncode == 0


def test_pager_in_c_encrypts_without_any_setting(tmp_path: Path) -> None:
    library = built_libweft()
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        secret = ada.begin_cluster("--lend", "0").partition("--join ")[2].partition("@")[0]

        def add_node(number: int) -> None:
            node = {"node_id": number, "hostname": "c", "ip_address": "10.77.0.9", "cpu_count": 1, "memory_mb": 1}
            headers = (
                "-H",
                f"Authorization: Bearer {http_token(secret.encode())}",
                "-H",
                "Content-Type: application/json",
            )
            ada.run("curl", "--fail", *headers, "--data", json.dumps(node), "http://127.0.0.1:8080/nodes")

        add_node(1)
        variables = ("env", f"WEFT_COORDINATOR=http://{ada.address}:8080", f"WEFT_SECRET={secret}")
        with captured(ada) as packets, bob.start(*variables, sys.executable, "-c", PAGER, str(library)) as pager:
            assert pager.stdout is not None
            assert "ready\n" in pager.stdout
            add_node(0)
            assert ada.run(sys.executable, "-c", READ_PAGE) == "hello\n"
        assert (pager.returncode, b"hello" in packets, readable(packets, "", secret)) == (0, False, set())
