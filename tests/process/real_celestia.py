"""Runs a coordinator on a real Celestia chain with one validator, and records what the node answers for the double.

    python -m tests.process.real_celestia FOLDER

FOLDER has the programs `celestia` and `celestia-appd`. It needs root, because it runs in a network namespace of its
own.
"""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import weft
from harness.waiting import wait_until
from tests.availability.celestia_questions import RECORDED, ask_all
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS

URL = "http://127.0.0.1:26658"
DEADLINE_S = 300


class Chain:
    """A validator and a bridge node, whose account has money from the first block on."""

    def __init__(self, programs: Path, home: Path) -> None:
        self._home = home
        self._app = [str(programs / "celestia-appd"), "--home", str(home / "app")]
        self._node = [
            str(programs / "celestia"),
            "bridge",
            "--node.store",
            str(home / "node"),
            "--p2p.network",
            "private",
        ]
        keys = ("--keyring-backend", "test")
        self._run(*self._node, "init")
        self._run(*self._app, "init", "one", "--chain-id", "private")
        self._run(*self._app, "keys", "add", "one", *keys)
        payer = self._run(
            *self._app, "keys", "show", "my_celes_key", "-a", *keys, "--keyring-dir", str(home / "node" / "keys")
        )
        for account in ("one", payer):
            self._run(*self._app, "genesis", "add-genesis-account", account, "1000000000000utia", *keys)
        self._run(
            *self._app,
            "genesis",
            "gentx",
            "one",
            "5000000000utia",
            "--fees",
            "1000utia",
            "--chain-id",
            "private",
            *keys,
        )
        self._run(*self._app, "genesis", "collect-gentxs")

    def token(self, permission: str) -> str:
        return self._run(*self._node, "auth", permission).split()[-1]

    def validator(self) -> contextlib.AbstractContextManager[None]:
        flags = (
            "--grpc.enable",
            "--force-no-bbr",
            "--delayed-precommit-timeout",
            "1s",
            "--rpc.grpc_laddr",
            "tcp://127.0.0.1:9098",
        )
        return self._running("app", [*self._app, "start", *flags], "height=2")

    def bridge(self) -> contextlib.AbstractContextManager[None]:
        return self._running("node", [*self._node, "start", "--core.ip", "127.0.0.1"], "Started celestia DA node")

    def _run(self, *command: str) -> str:
        done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    @contextlib.contextmanager
    def _running(self, name: str, command: list[str], sign: str) -> Iterator[None]:
        log = self._home / f"{name}.log"
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
            try:
                wait_until(lambda: sign in log.read_text() or process.poll() is not None, deadline_s=DEADLINE_S)
                assert process.poll() is None, log.read_text()[-3000:]
                yield
            finally:
                process.kill()


def use_with_a_coordinator(chain: Chain) -> None:
    """Write, lose the node for a while, lose the coordinator's disk, and find everything again."""
    settings = {
        "DA_RPC_URL": URL,
        "DA_NAMESPACE": "0" * 58,
        "DA_AUTH_TOKEN": chain.token("write"),
        "DA_NETWORK": "mocha",
    }
    blob = os.urandom(1 << 20).hex()

    @contextlib.contextmanager
    def coordinator() -> Iterator[weft.Client]:
        with (
            Crew({"WEFT_SECRET": "s" * 40}, without=OWN_SETTINGS) as crew,
            weft.Client(start_coordinator(crew, settings), timeout=DEADLINE_S) as client,
        ):
            yield client

    def register(client: weft.Client, name: str) -> None:
        client.register_storage_node(id=name, zone="a", addr="10.0.0.1:50051")

    with contextlib.ExitStack() as bridge:
        bridge.enter_context(chain.bridge())
        with coordinator() as client:
            register(client, "before")
            posted = client.post_blob(data_hex=blob)
            with ThreadPoolExecutor(8) as threads:
                assert all(
                    one.success for one in threads.map(lambda n: client.post_blob(data_hex=f"{n:04x}"), range(24))
                )
            bridge.close()
            wait_until(lambda: not client.get_da_routing().primary_healthy, deadline_s=DEADLINE_S)
            bridge.enter_context(chain.bridge())
            register(client, "after")
            (detail,) = client.get_consistency_report().details
            assert detail.startswith("DA_NETWORK is mocha"), detail
            print(f"1 MiB is at height {posted.height}; writes went on after the node was killed; {detail}")
        with coordinator() as client:
            assert [node.id for node in client.list_nodes()] == ["after", "before"]
            assert client.show_blob(posted.commitment).data_hex == blob
            print("a coordinator with an empty disk has restored the log and the blob from the chain")


def main(programs: Path) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as home:
        os.environ |= {"HOME": home, "NO_COLOR": "1"}
        chain = Chain(programs, Path(home))
        with chain.validator():
            with chain.bridge():
                answers = asyncio.run(ask_all(URL, chain.token("write"), chain.token("read")))
            lines = [f"{json.dumps(name)}: {json.dumps(answer)}" for name, answer in answers.items()]
            RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
            use_with_a_coordinator(chain)


if __name__ == "__main__":
    if len(sys.argv) == 2:
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-u", "-m", __spec__.name, sys.argv[1], "inside"])
    main(Path(sys.argv[1]).absolute())
