"""Scripts of commands with their expected results, run against a whole coordinator.

    join a lends 8          node a joins, registers its endpoint and sends a heartbeat; it holds what it is asked to
    store a                 node a joins, and keeps objects
    put #1 a                a client stores an object on node a; #1 is its hash, written short
    beat a                  node a sends one heartbeat and follows the answer
    round                   every node that is not muted sends a heartbeat, and does at once what the answer asks of it
    restart a               node a's process restarts, so its next heartbeat has a new incarnation
    mute a, unmute a        node a sends no heartbeats of its own; it does again
    POST /path {...}        a request; during it, time passes and lenders that are not muted send heartbeats
    ... id=one              with this id, by which the coordinator recognises a repeated request
    ... | state error       shows only these fields of the answer, or its error
    wait 11000              milliseconds pass in which no node sends a heartbeat, and the sweep runs
    pass 31000              milliseconds pass in which all nodes send heartbeats that are not muted, and the sweep runs
    reopen                  the coordinator stops, and a new one starts with its journal

`pytest tests/scenarios --rewrite` stores the current results; the difference must be justified.
"""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, running_coordinator
from tests.coordinator.stores import StoreNode
from weft.ledger.journal import MemoryJournal

SCRIPTS = sorted((Path(__file__).parent / "stories").glob("*.txt"))
STEPS = 8
"""Heartbeats of each node during `pass`: more than one in any timeout that a script tests."""


class PersistentJournal(MemoryJournal):
    """A journal that outlives its coordinator."""

    async def close(self) -> None:
        pass


class Runner:
    """Carries out the lines of a script, one after the other."""

    def __init__(self, client: ApiClient, lenders: dict[str, FakeLender], muted: set[str]) -> None:
        self.client = client
        self.lenders = lenders
        self.muted = muted

    async def run_line(self, line: str) -> list[str]:
        verb, *arguments = line.split(maxsplit=1)
        rest = arguments[0] if arguments else ""
        if verb.isupper():
            return await self.request(verb, rest)
        match verb:
            case "join":
                name, _, stripes = rest.partition(" lends ")
                self.lenders[name] = FakeLender(self.client, name, lend_stripes=int(stripes))
                await self.lenders[name].join()
            case "store":
                self.lenders[rest] = store = StoreNode(self.client, rest)
                await store.ready()
            case "put":
                object_hash, _, name = rest.partition(" ")
                store = self.lenders[name]
                assert isinstance(store, StoreNode)
                store.find(object_hash, "held")
                await store.send_heartbeat()
            case "restart":
                self.lenders[rest].restart()
            case "mute":
                self.muted.add(rest)
            case "unmute":
                self.muted.remove(rest)
            case "beat":
                return await self.beat(rest)
            case "round":
                return await self.beat_once()
            case "wait":
                await self.client.advance_time(int(rest))
                await self.client.coordinator.sweep.run()
            case "pass":
                for _ in range(STEPS):
                    await self.client.advance_time(int(rest) // STEPS)
                    for lender in self.heard():
                        await lender.send_heartbeat()
                await self.client.coordinator.sweep.run()
            case _:
                raise AssertionError(f"there is no command {verb}")
        return []

    def heard(self) -> list[FakeLender]:
        return [lender for name, lender in self.lenders.items() if name not in self.muted]

    async def beat(self, name: str) -> list[str]:
        lender = self.lenders[name]
        answer = await self.client("POST", f"/nodes/{name}/beat", lender.heartbeat_body())
        if answer.status_code != 200:
            return [show(answer.status_code, answer.json())]
        reply = answer.json()
        lender.generation, lender.extents = reply["generation"], reply["extents"]
        held = [
            f"{one['name']}[{one['index']}] {one['size_bytes'] >> 20} MiB from {one['generation']}"
            for one in lender.extents
        ]
        return [f"holds {', '.join(held) or 'nothing'}"]

    async def beat_once(self) -> list[str]:
        """Return what the storage nodes were asked to do with objects."""
        asked: list[str] = []
        for lender in self.heard():
            await lender.send_heartbeat()
            if isinstance(lender, StoreNode):
                for copy in lender.target["copies"]:
                    asked.append(f"{lender.node_id} copies {copy['hash']} from {' or '.join(copy['sources'])}")
                    lender.find(copy["hash"], "held")
                for dropped in lender.target["drops"]:
                    asked.append(f"{lender.node_id} deletes {dropped}")
                    lender.find(dropped, "dropped")
                for checked in lender.target["checks"]:
                    asked.append(f"{lender.node_id} verifies {checked}")
                    lender.find(checked, "held" if checked in lender.held else "missing")
        return asked

    async def request(self, method: str, rest: str) -> list[str]:
        rest, _, fields = rest.partition(" | ")
        headers = {}
        if (given := re.search(r" id=(\w+)$", rest)) is not None:
            rest, headers = rest[: given.start()], {"weft_request_id": given[1]}
        path, _, body = rest.partition(" ")
        call = self.client(method, path, body.encode() if body else None, **headers)
        answer = await self.client.advance_until_done(call, *self.heard())
        shown = answer.json()
        if fields and answer.status_code < 300:
            shown = {field: pick(condense(shown), field) for field in fields.split()}
        elif fields:
            shown = {"code": shown["code"], "error": shown.get("error") or shown.get("detail")}
        return [show(answer.status_code, shown)]


def pick(body: Any, field: str) -> Any:
    """A field of an answer. `members.status` is a list if `members` is one."""
    if isinstance(body, list):
        return [pick(one, field) for one in body]
    name, _, rest = field.partition(".")
    return pick(body[name], rest) if rest else body[name]


def show(status: int, body: Any) -> str:
    """Return an answer on one line, without grants and with short layouts, so that scripts stay readable."""
    return f"{status} {json.dumps(condense(body), ensure_ascii=False)}"


def condense(body: Any) -> Any:
    if isinstance(body, list):
        return [condense(one) for one in body]
    if not isinstance(body, dict):
        return body
    shown = {name: condense(value) for name, value in body.items()}
    if "grant" in body:
        shown["grant"] = "…"
    if isinstance(body.get("layout"), dict):
        shown["layout"] = draw(body["layout"])
    return shown


def draw(layout: Any) -> str:
    """Return a layout as "stripes 0-3 over a b, 4-4 over a". Replicas are a+b, and those in the making a(+b)."""

    def holders(extent: Any) -> str:
        copies = "".join(f"(+{copy['node_id']})" for copy in extent.get("copies", []))
        return "+".join(replica["node_id"] for replica in extent["replicas"]) + copies

    bands = [
        f"{band['first_stripe']}-{band['first_stripe'] + band['stripes'] - 1} over "
        + " ".join(holders(extent) for extent in band["extents"])
        for band in layout["bands"]
    ]
    return f"stripes {', '.join(bands)}"


async def run_script(text: str) -> str:
    """Return the script with the actual result of each line."""
    introduction, _, script = text.partition("\n\n")
    commands = [line.removeprefix("> ") for line in script.splitlines() if line.startswith("> ")]
    results = [introduction]
    journal = PersistentJournal()
    lenders: dict[str, FakeLender] = {}
    muted: set[str] = set()
    while commands:
        async with running_coordinator(journal) as client:
            runner = Runner(client, lenders, muted)
            for lender in lenders.values():
                lender.client = client
            while commands:
                line = commands.pop(0)
                whole = re.sub(r"#(\d)", lambda digit: digit[1] * 64, line)
                outcome = [] if line == "reopen" else await runner.run_line(whole)
                outcome = [re.sub(r"(\d)\1{63}", r"#\1", one) for one in outcome]
                results.append("\n".join([f"> {line}", *outcome]))
                if line == "reopen":
                    break
    return "\n\n".join(results) + "\n"


@pytest.mark.parametrize("path", SCRIPTS, ids=[path.stem for path in SCRIPTS])
def test_script_gives_expected_results(path: Path, request: pytest.FixtureRequest) -> None:
    expected = path.read_text()
    actual = asyncio.run(run_script(expected))
    if request.config.getoption("--rewrite"):
        path.write_text(actual)
    else:
        assert actual == expected
