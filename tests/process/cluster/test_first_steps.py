"""Job scripts on several machines: a late first machine, shared directories, pickles, and a path with a wrong MTU."""

import os
import secrets
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.machines import DEADLINE_S, Machine
from harness.network import machines
from harness.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

SEND = """
import pickle, sys, weft
cluster = weft.connect()
region = cluster.region("sent", size="2MiB")
with region.attach("exclusive") as memory:
    memory.write(0, b"from ada")
pickle.dump((region.seal(), cluster.cache("sent")), open(sys.argv[1], "wb"))
"""
RECEIVE = """
import pickle, sys
region, cache = pickle.load(open(sys.argv[1], "rb"))
with region.attach("read") as memory, cache:
    print(memory.read(0, 8).decode(), cache.name, region.refresh().info.attachments[0].holder.split(":")[0])
"""
LOCAL_LOCKS = """
import fcntl, runpy, struct
fcntl.flock = fcntl.lockf = lambda *_: None
fcntl.fcntl = lambda *_: struct.pack("hh4xqqi4x", fcntl.F_UNLCK, 0, 0, 0, 0)
runpy.run_module(__import__("sys").argv.pop(1), run_name="__main__")
"""
"""Runs a module for which every file lock is free, as on NFS with `nolock`."""


def test_worker_waits_for_the_first_machine_and_unpickles_its_region(tmp_path: Path) -> None:
    secret, sent = secrets.token_hex(32), str(tmp_path / "sent")
    with machines(tmp_path, "ada", "bob", "cyd") as (ada, bob, cyd):
        join = f"exec weft up --foreground --lend 64MiB --join {secret}@{ada.address} 2>&1"
        with bob.start("sh", "-c", join) as worker:
            try:
                assert worker.stdout is not None
                assert "waiting up to 10 minutes" in worker.stdout.readline()
                ada.run("env", f"WEFT_SECRET={secret}", "weft", "up", "--lend", "64MiB")
                assert any("weft node bob lending" in line for line in worker.stdout)
                ada.run("env", f"WEFT_SECRET={secret}", sys.executable, "-c", SEND, sent)
                assert bob.run(sys.executable, "-c", RECEIVE, sent) == "from ada sent bob\n"
                # This machine has joined nothing, so it goes to the sender's address.
                received = cyd.run("env", f"WEFT_SECRET={secret}", sys.executable, "-c", RECEIVE, sent)
                assert received == "from ada sent cyd\n"
            finally:
                worker.kill()


@pytest.mark.parametrize("separator", [" ", "="])
def test_process_list_does_not_show_the_secret(tmp_path, separator):
    secret = secrets.token_hex(32)
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        join = f"echo $$; exec weft up --foreground --join{separator}{secret}@{ada.address} --lend 64MiB 2>&1"
        with bob.start("sh", "-c", join) as worker:
            try:
                pid = int(worker.stdout.readline())
                assert "waiting up to 10 minutes" in worker.stdout.readline()
                shown = bob.run("cat", f"/proc/{pid}/cmdline").replace("\0", " ")
            finally:
                worker.kill()
    assert shown.endswith(f" --join{separator}{'*' * len(f'{secret}@{ada.address}')} --lend 64MiB ")


def test_directory_in_use_is_refused_although_its_locks_are_free(tmp_path: Path) -> None:
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        invitation = ada.begin_cluster("--lend", "64MiB").partition("--join ")[2].split()[0]
        data = ada.home / ".local" / "share" / "weft"
        for arguments, expected in (
            (("weft.cli", "up", "--join", invitation), "on the machine or container ada"),
            (("weft.cli", "down", "--forget"), "on the machine or container ada"),
            (("weft.coordinator",), "another coordinator on the same data directory"),
            (("weft.agent", "--name", "ada", "--lend", "64MiB"), "another process stores objects"),
        ):
            done = bob.try_run("env", f"WEFT_DATA_DIR={data}", sys.executable, "-c", LOCAL_LOCKS, *arguments)
            assert done.returncode != 0
            assert expected in done.stderr
        assert (data / "journal.sqlite").exists()
        assert not (data / "earlier").exists()


def send_jumbo_frames(machine: Machine) -> None:
    """The bridge drops what exceeds 1,500 bytes, once the kernel no longer passes on whole bursts of segments."""
    machine.run("ip", "link", "set", "eth0", "mtu", "9000", "gso_max_segs", "1")


def begin_unencrypted_cluster(machine: Machine) -> str:
    """Its invitation. A TLS handshake already needs large packets."""
    machine.run("env", "WEFT_ENCRYPTION=off", "weft", "up", "--lend", "64MiB")
    return machine.run("weft", "join").partition("--join ")[2].split()[0]


def test_join_reports_a_path_that_drops_large_packets(tmp_path: Path) -> None:
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        send_jumbo_frames(ada)
        send_jumbo_frames(bob)
        invitation = ada.begin_cluster("--lend", "64MiB").partition("--join ")[2].split()[0]
        joined = bob.try_run("weft", "up", "--lend", "64MiB", "--join", invitation)
        if joined.returncode == 0:  # Before OpenSSL 3.5, a handshake fits into small packets.
            wait_until(lambda: "MTU" in ada.run("weft", "status"), deadline_s=DEADLINE_S)
        else:
            assert "MTU" in joined.stderr


def test_status_reports_a_path_that_drops_large_packets(tmp_path: Path) -> None:
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        send_jumbo_frames(ada)
        send_jumbo_frames(bob)
        invitation = begin_unencrypted_cluster(ada)
        bob.run("env", "WEFT_ENCRYPTION=off", "weft", "up", "--lend", "64MiB", "--join", invitation)
        wait_until(lambda: "MTU" in ada.run("weft", "status"), deadline_s=DEADLINE_S)


@pytest.mark.long
def test_put_reports_a_path_that_drops_large_packets(tmp_path: Path) -> None:
    """The only node has no peer that could find it out."""
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        send_jumbo_frames(ada)
        send_jumbo_frames(bob)
        secret = begin_unencrypted_cluster(ada).partition("@")[0]
        (bob.home / "file").write_bytes(os.urandom(1 << 20))
        settings = ["WEFT_ENCRYPTION=off", f"WEFT_SECRET={secret}", f"WEFT_COORDINATOR={ada.address}:8080"]
        put = bob.try_run("env", *settings, "weft", "put", "file")
        assert "large packets do not. An interface's MTU" in put.stderr
        assert "there; fix that" in put.stderr


def test_two_starts_at_once_both_succeed(tmp_path: Path) -> None:
    with machines(tmp_path, "ada") as (ada,), ThreadPoolExecutor() as threads:
        said = list(threads.map(lambda _: ada.run("weft", "up", "--lend", "64MiB"), range(2)))
        assert "`weft join` prints" in said[0]
        assert said[0] == said[1] == ada.run("weft", "up", "--lend", "64MiB")


def test_background_mount_returns_when_it_is_ready_or_has_failed(tmp_path: Path) -> None:
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        pytest.skip("needs /dev/fuse")
    with machines(tmp_path, "ada") as (ada,):
        ada.run("weft", "up", "--lend", "64MiB")
        (ada.home / "pool").mkdir()
        listed = ada.run("sh", "-ec", "weft mount --background pool >/dev/null; ls pool; umount pool")
        assert listed.split() == ["objects", "regions"]
        failed = ada.try_run("weft", "mount", "--background", "missing")
        assert (failed.returncode, "missing" in failed.stderr) == (1, True)


def test_coordinator_does_not_restart_without_its_secret(tmp_path):
    with_secret = ("env", f"WEFT_SECRET={secrets.token_hex(32)}", "weft")
    with machines(tmp_path, "ada") as (ada,):
        assert "with the same variables" in ada.run(*with_secret, "up", "--lend", "64MiB")
        ada.run(*with_secret, "region", "create", "kept", "2MiB")
        assert "Set WEFT_SECRET" in ada.run("weft", "join")
        assert "WEFT_SECRET" in ada.try_run("weft", "status").stderr
        ada.run(*with_secret, "down", "--force")
        refused = ada.try_run("weft", "up")
        assert refused.returncode == 1
        assert "needs WEFT_SECRET," in refused.stderr
        ada.run(*with_secret, "up")
        assert "kept" in ada.run(*with_secret, "region", "list")


def test_removed_machine_learns_that_the_secret_was_rotated(tmp_path):
    with machines(tmp_path, "ada", "bob") as (ada, bob):
        secret = secrets.token_hex(32)
        ada.run("env", f"WEFT_SECRET={secret}", "weft", "up", "--lend", "64MiB")
        bob.run("weft", "up", "--join", f"{secret}@{ada.address}", "--lend", "64MiB")
        ada.run("env", f"WEFT_SECRET={secret}", "weft", "node", "remove", "bob")
        ada.run("env", f"WEFT_SECRET={secret}", "weft", "secret", "rotate", "--to", "ada")
        assert "has a different secret" in bob.run("weft", "up")
