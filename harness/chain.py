"""A chain of real coordinators with the real CometBFT, on loopback or on simulated machines."""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Self

import httpx

from harness.clocks import shift_clock
from harness.machines import Machine
from harness.ports import free_port
from harness.processes import ROOT, Service, environment, run_module
from harness.servers import COORDINATOR, LISTENING
from harness.unavailable import Unavailable
from harness.waiting import wait_until
from weft import config
from weft.config.chain import format_member
from weft.config.machine_key import KEY_FILE, open_machine_key
from weft.ledger.cometbft.program import INSTALL
from weft.model.grant import http_token

DEADLINE_S = 90.0
LIAR = ("-m", "weft.testing.lying_member")


@cache
def cometbft_path() -> str:
    """A PATH with `cometbft` and `weft`. Raises `Unavailable`."""
    path = os.pathsep.join((str(ROOT / ".build/cometbft"), str(Path(sys.executable).parent), os.environ["PATH"]))
    if shutil.which("cometbft", path=path) is None:
        assert not os.environ.get("CHAIN_REQUIRED"), "CI must test the real CometBFT"
        raise Unavailable(f"no cometbft here: `make test-chain` installs it, as does {INSTALL}")
    return path


class Member(Service):
    """A coordinator of the chain. `program` can replace the arguments that make Python run it."""

    def __init__(self, directory: Path, machine: Machine | None, env: dict[str, str]) -> None:
        self.directory, self.machine = directory, machine
        self.program: Sequence[str] = COORDINATOR
        self.env = env | {"WEFT_DATA_DIR": str(directory), "PATH": cometbft_path()}
        host, port, engine_port = (machine.address, 8080, 26656) if machine else ("127.0.0.1", free_port(), free_port())
        key = open_machine_key(directory)
        assert key is not None
        self.formatted, self.url = format_member(key.public.hex(), host, port, engine_port), f"http://{host}:{port}"
        self.engine_port = engine_port
        self.client = httpx.Client(base_url=self.url, timeout=20, trust_env=False, verify=False)
        super().__init__(directory.name, (), {}, LISTENING)

    def launch(self) -> None:
        command = (sys.executable, *self.program)
        self._command = self.machine.command(*command) if self.machine else command
        self._variables = environment(**self.env)
        super().launch()

    def ask(self, path: str, body: Any = None, **headers: str) -> httpx.Response:
        """Send a GET, or with a body a POST, with the token of this member's secret."""
        secret = config.find_secret({}, self.directory)
        assert secret is not None
        headers["authorization"] = f"Bearer {http_token(secret)}"
        return self.client.request("GET" if body is None else "POST", path, json=body, headers=headers)

    def peek(self, path: str) -> Any:
        """The body of a successful GET, or None."""
        with suppress(httpx.TransportError):
            if self.is_ready and (response := self.ask(path)).is_success:
                return response.json()
        return None

    def cometbft_pid(self) -> int | None:
        """The process of its CometBFT, while that runs."""
        children = Path(f"/proc/{self.child.pid}/task/{self.child.pid}/children").read_text().split()
        return int(children[0]) if children else None

    def shift_clock(self, seconds: int) -> None:
        """Make the clock of its coordinator and its CometBFT so much ahead, until they restart."""
        for pid in (self.child.pid, wait_until(self.cometbft_pid)):
            assert pid is not None
            shift_clock(pid, seconds)

    def wipe(self) -> None:
        """Erase its disk, except for its key."""
        assert not self.is_alive
        key = (self.directory / KEY_FILE).read_bytes()

        def is_erased() -> bool:
            shutil.rmtree(self.directory, ignore_errors=True)  # Its CometBFT may still be exiting.
            return not self.directory.exists()

        wait_until(is_erased)
        config.replace_private_file(self.directory / KEY_FILE, key)


class RealChain:
    """Members whose data directories are in `folder`. They are killed at the end."""

    def __init__(self, folder: Path, machines: Sequence[Machine | None] = (None,) * 4, **env: str) -> None:
        self.file = folder / "chain-file.json"
        env = {"WEFT_ENCRYPTION": "off", **env, "WEFT_CHAIN": str(self.file)}
        self.members = [Member(folder / f"member{number}", machine, env) for number, machine in enumerate(machines)]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members:
            member.kill()
            member.client.close()

    @property
    def secret(self) -> str:
        """The cluster's current secret."""
        return (self.members[0].directory / config.SECRET_FILE).read_text().strip()

    def found(self) -> str:
        """Found the chain on the first member, from whatever log it has; returns the command's output."""
        self.file.unlink(missing_ok=True)
        env = {name: value for name, value in self.members[0].env.items() if name != "WEFT_CHAIN"}
        done = run_module("weft.cli", "chain", "found", str(self.file), *(one.formatted for one in self.members), **env)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(self) -> None:
        """Start all members, and wait until they work."""
        for member in self.members:
            member.launch()
        self.await_all()

    def await_all(self) -> None:
        """Wait until there is a writer, and no member is missing or behind."""

        def is_whole() -> bool:
            assert all(member.is_alive for member in self.members), self.logs()
            status = self.members[0].peek("/chain") or {"members": []}
            roles = sorted(member["role"] for member in status["members"])
            return roles == ["follower"] * (len(self.members) - 1) + ["writer"]

        wait_until(is_whole, deadline_s=DEADLINE_S, describe_failure=self.logs)

    def await_troubles(self, troubles: dict[str, str]) -> None:
        """Wait until every member reports these troubles, by address, and no other."""

        def reported() -> list[dict[str, str] | None]:
            statuses = [member.peek("/chain") for member in self.members]
            return [
                status and {one["address"]: one["trouble"] for one in status["members"] if one["trouble"]}
                for status in statuses
            ]

        wait_until(
            lambda: all(one == troubles for one in reported()),
            deadline_s=DEADLINE_S,
            describe_failure=lambda: f"{reported()}\n{self.logs()}",
        )

    def writer(self, among: Sequence[Member] = ()) -> Member:
        """Wait until one of these members, by default of all, is the writer."""

        def find() -> Member | None:
            members = among or self.members
            return next((one for one in members if (one.peek("/health") or {}).get("role") == "writer"), None)

        found = wait_until(find, deadline_s=DEADLINE_S, describe_failure=self.logs)
        assert found is not None
        return found

    def agreed_state(self, among: Sequence[Member] = ()) -> dict[str, Any]:
        """Wait until the members are at one position, and return their state. Fails if their digests differ there."""

        def at_one_position() -> list[Any] | None:
            states = [member.peek("/state") for member in among or self.members]
            return states if all(states) and len({state["position"] for state in states}) == 1 else None

        states = wait_until(at_one_position, deadline_s=DEADLINE_S, describe_failure=self.logs)
        assert states is not None
        assert len({(state["log_digest"], state["state_digest"]) for state in states}) == 1, states
        return dict(states[0])

    def cometbft(self, home: Path, *flags: str) -> Service:
        """Start a bare CometBFT, with new keys unless `home` has some."""
        program = shutil.which("cometbft", path=cometbft_path()) or ""
        subprocess.run([program, "init", "--home", home], check=True, capture_output=True, timeout=DEADLINE_S)
        service = Service("cometbft", [program, "start", "--home", ".", *flags], {}, cwd=home)
        service.launch()
        return service

    def logs(self) -> str:
        """The last lines of each member."""
        return "\n".join(f"{one.name}: {line[:400]}" for one in self.members for line in one.log.splitlines()[-8:])
