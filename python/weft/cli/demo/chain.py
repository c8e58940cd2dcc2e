"""`weft demo chain`: four coordinators keep one log, while one is killed, one is wiped, and one forges events.

All four are real processes with the real CometBFT. Only one is faulty at a time, which is all that four
tolerate.
"""

import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import click
from rich.console import Console

from weft import config
from weft.cli.chain_status import describe_margin, member_table
from weft.cli.demo.crew import Child, Crew
from weft.cli.demo.interrupt import demo_failures
from weft.client import Client
from weft.config.chain import format_member
from weft.config.cluster_variables import OWN_SETTINGS
from weft.config.machine_key import KEY_FILE, open_machine_key
from weft.ledger.cometbft.program import find_program
from weft.model.errors import Failed
from weft.model.grant import http_token
from weft.runtime.command_failed import CommandFailed

COUNT: Final = 4
_WAIT_S: Final = 60.0


@click.command()
def chain() -> None:
    """Run four Byzantine fault tolerant coordinators: kill one, wipe one, and let one forge events. Needs CometBFT."""
    with demo_failures():
        find_program()
        console = Console(highlight=False, soft_wrap=True)
        with Crew({}, without=OWN_SETTINGS) as crew, ExitStack() as clients:
            _Story(console, crew, clients).run()
        console.print("\nall processes have exited, and all temporary files are deleted")


class _Story:
    """The steps of the demo."""

    def __init__(self, console: Console, crew: Crew, clients: ExitStack) -> None:
        self._console, self._crew, self._stack = console, crew, clients
        self._file, self._lie = crew.folder / "chain.json", crew.folder / "lie"
        self._children: dict[int, Child] = {}
        self._clients: list[Client] = []
        self._written = 0

    def run(self) -> None:
        """Run all steps. Raises `CommandFailed` when a result is wrong."""
        self._found()
        for number in range(COUNT):
            self._start(number)
        self._await_all()
        self._write("all four run")

        self._console.print(f"\nkill -9 {self._children[1].pid} ({self._url(1)})")
        self._children[1].kill()
        self._write("three are left")
        self._console.print(f"  {describe_margin(self._clients[0].show_chain())}")
        self._start(1)
        self._await_all(is_shown=False)

        self._console.print(f"\nit is back; now {self._url(2)} loses its disk, except for its key")
        self._children[2].kill()
        self._wipe(2)
        self._start(2)
        self._await_all(is_shown=False)
        self._compare("it has fetched the chain from the others")

        self._console.print(f"\n{self._url(3)} adds an event that nobody requested to each block that it proposes")
        self._lie.write_text("invent-event")
        self._await("the forged block is rejected", self._is_lie_rejected)
        self._console.print("  the others decided the block's commands again, found other events, and voted against it")
        self._write("the next proposer included the requests")
        self._compare("no forged event is in the log")

    def _found(self) -> None:
        members = []
        for number in range(COUNT):
            key, port = open_machine_key(self._directory(number)), self._crew.ports.first + number
            assert key is not None, "the directory is this user's"
            members.append(format_member(key.public.hex(), "127.0.0.1", port, port + COUNT))
        founder = self._crew.start(
            "founder",
            *("-m", "weft.cli", "chain", "found", str(self._file), *members),
            environment={"WEFT_DATA_DIR": str(self._directory(0)), "WEFT_ENCRYPTION": "off"},
        )
        self._console.print(founder.line_with("founded chain", _WAIT_S) + "\n")
        token = http_token(config.require_secret({"WEFT_DATA_DIR": str(self._directory(0))}))
        self._clients = [self._stack.enter_context(Client(self._url(number), token=token)) for number in range(COUNT)]

    def _start(self, number: int) -> None:
        module = ("weft.testing.lying_member", str(self._lie)) if number == COUNT - 1 else ("weft.coordinator",)
        environment = {"WEFT_DATA_DIR": str(self._directory(number)), "WEFT_CHAIN": str(self._file)}
        self._children[number] = self._crew.start(f"member {number + 1}", "-m", *module, environment=environment)
        self._children[number].line_with("listening on", _WAIT_S)

    def _wipe(self, number: int) -> None:
        key = (self._directory(number) / KEY_FILE).read_bytes()
        shutil.move(self._directory(number), self._crew.folder / "lost")
        config.replace_private_file(self._directory(number) / KEY_FILE, key)

    def _await_all(self, *, is_shown: bool = True) -> None:
        def is_whole() -> bool:
            status = self._clients[0].show_chain()
            return status.failures_left == 1 and any(member.role == "writer" for member in status.members)

        self._await("all members work", is_whole)
        if is_shown:
            self._console.print(member_table(self._clients[0].show_chain()))

    def _register(self) -> None:
        self._clients[0].register_object(hash=f"object-{self._written}", size=1, rf=1, timeout=_WAIT_S)
        self._written += 1

    def _write(self, situation: str) -> None:
        began_s = time.monotonic()
        for _ in range(COUNT):
            self._register()
        self._console.print(
            f"  {situation}: {COUNT} writes, {(time.monotonic() - began_s) / COUNT * 1_000:.0f} ms each"
        )

    def _is_lie_rejected(self) -> bool:
        self._register()
        return any("a proposed block was rejected" in line for line in self._children[0].lines)

    def _compare(self, situation: str) -> None:
        self._await("all members are level", lambda: len({one.show_state().position for one in self._clients}) == 1)
        states = [client.show_state() for client in self._clients]
        if len({state.state_digest for state in states}) != 1 or states[0].counts["objects"] != self._written:
            raise CommandFailed("the members disagree, or their log is not what was written; please report this")
        self._console.print(
            f"  {situation}: all have {self._written} objects, and state {states[0].state_digest[:8]}", style="green"
        )

    def _await(self, what: str, holds: Callable[[], bool]) -> None:
        ends_s = time.monotonic() + _WAIT_S
        while time.monotonic() < ends_s:
            with suppress(Failed):
                if holds():
                    return
            time.sleep(0.1)
        raise CommandFailed(
            f"timed out waiting until {what}; the first member's last line: {self._children[0].last_line}"
        )

    def _directory(self, number: int) -> Path:
        return self._crew.folder / f"member{number + 1}"

    def _url(self, number: int) -> str:
        return f"http://127.0.0.1:{self._crew.ports.first + number}"
