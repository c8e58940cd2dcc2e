"""The workload `ledger`: coordinators and the servers of their log are killed and restarted while clients write.

It runs two coordinators, three NATS servers, four validators, an emergency server and the test double of a Celestia
node. Clients record their requests and the answers. When the time is over, all processes are started, and the whole log
must reach the primary layer. Then the coordinators are killed, and the log is read from the journal, from each layer
and from all layers together. Nothing acknowledged may be missing, nothing may be there twice, and all sources must lead
to the same state.
"""

import asyncio
import json
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any, Final

from tests.chaos.history import History, batches_of, by_position
from tests.chaos.ledger_cluster import LedgerCluster
from tests.chaos.workload import Workload
from weft.config import read_coordinator_settings
from weft.config.layers import read_layer_settings
from weft.coordinator.writer.journal_backend import REPLAY_BATCHES_MAX
from weft.ledger.availability.layers_from_settings import open_layers
from weft.ledger.journal import open_shared_journal
from weft.ledger.publisher_key import PublisherKey
from weft.model.availability import Role
from weft.model.ids import Position
from weft.runtime.system_clock import SystemClock, SystemRandom

_CLIENTS: Final = 4
_ASK_S_MAX: Final = 20.0
"""How long a client repeats a request, at any coordinator, before it counts the outcome as unknown."""
_ANSWER_S_MAX: Final = 6.0
_KILL_S_MEAN: Final = 1.0
_DOWN_S: Final = (0.1, 4.0)
_REST_S_MAX: Final = 90.0
"""How long it may take until the primary has everything: elections, a new term, layer checks and pending blobs."""
_READ_S_MAX: Final = 60.0


class Load:
    """Clients in threads. Each registers one node after the other, at any coordinator that accepts it."""

    def __init__(self, urls: list[str], history: History) -> None:
        self._urls, self._history = urls, history
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(client,)) for client in range(_CLIENTS)]
        for thread in self._threads:
            thread.start()

    def end(self) -> None:
        """Let all clients finish their last request. Raises `TimeoutError`."""
        self._stop.set()
        for thread in self._threads:
            thread.join(timeout=_ASK_S_MAX + 3 * _ANSWER_S_MAX)
            if thread.is_alive():
                raise TimeoutError("a client was not answered long after its time was up")

    def _run(self, client: int) -> None:
        number = 0
        while not self._stop.is_set():
            self._ask(f"c{client}-{number}")
            number += 1

    def _ask(self, name: str) -> None:
        asked = self._history.invoke(f"chaos-{name}", name, time.monotonic())
        body, turn = _registration(name, 1), 0
        while time.monotonic() - asked.invoked_s < _ASK_S_MAX:
            asked.tries += 1
            status = _post(f"{self._urls[turn]}/register", body, asked.request_id)
            if status is not None and 200 <= status < 300:
                asked.acknowledged, asked.returned_s = True, time.monotonic()
                # A repeat that is applied again shows in the log only if the node has changed meanwhile.
                _post(f"{self._urls[turn]}/register", _registration(name, 2), f"{asked.request_id}-change")
                _post(f"{self._urls[turn]}/register", body, asked.request_id)
                return
            if status is not None and status not in (503, 504):
                self._history.wrong.append(f"{asked.request_id} was answered {status}")
                return
            turn = (turn + 1) % len(self._urls)
            time.sleep(0.02)


class Ledger(Workload):
    FAULTS = ("kill-coordinator", "kill-nats", "kill-validator", "kill-emergency", "kill-celestia")

    def start(self) -> None:
        self.crew, self.history = LedgerCluster(self), History()
        self.crew.until(lambda: all(one.is_ready for one in self.services), _REST_S_MAX, "all processes are ready")
        self.await_rest()
        self.stack.callback(self.history.write, self.folder / "history.jsonl")
        self.load = Load(self.crew.urls, self.history)
        self.stack.callback(self.load.end)

    def await_rest(self) -> None:
        self.crew.until(
            lambda: any(map(_is_at_rest, self.crew.urls)), _REST_S_MAX, "the primary layer has the whole log"
        )

    def is_done(self, elapsed_s: float) -> bool:
        return elapsed_s >= self.sizes.seconds

    def inflict(self, fault: str) -> None:
        """Kill a process after a random time, unless it is down then. Outages overlap."""
        due_s = time.monotonic() + self.rng.expovariate(1 / _KILL_S_MEAN)
        self.crew.until(lambda: time.monotonic() >= due_s, _REST_S_MAX, "the next fault is due")
        victim = self.rng.choice(self.crew.of_kind[fault.removeprefix("kill-")])
        down_s = self.rng.uniform(*_DOWN_S)
        if victim.is_alive:
            self.crew.kill(victim, down_s)
            self.counts["processes killed"] += 1

    def check(self) -> None:
        for service in self.services:
            service.launch()
        self.load.end()
        self.await_rest()
        for service in self.crew.of_kind["coordinator"]:
            service.kill()
        history = self.history
        (directory := self.folder / "judge").mkdir()
        wrong = history.wrong + asyncio.run(_judge(self.crew.settings, directory, history))
        assert not wrong, "\n".join(wrong[:20])
        self.counts.update(asked=len(history.asked), acknowledged=len(history.acknowledged))
        assert history.acknowledged, "nothing was acknowledged: this proves nothing"
        assert self.counts["processes killed"], "no process was killed: this proves nothing"
        self.say(f"0 acknowledged lost, 0 applied twice; longest answer {history.longest_s():.1f} s")


async def _judge(variables: dict[str, str], directory: Path, history: History) -> list[str]:
    """Read the log from every source, without a running coordinator."""
    wrong: list[str] = []
    settings = read_coordinator_settings({**variables, "WEFT_DATA_DIR": str(directory)})
    key = PublisherKey(settings.keyring)
    layers = open_layers(read_layer_settings(variables), SystemClock(), SystemRandom(), key, directory)
    async with asyncio.timeout(_READ_S_MAX):
        journal = await open_shared_journal(settings.journal)
        log: dict[Position, bytes] = {}
        while part := by_position(await journal.read(Position(len(log)), REPLAY_BATCHES_MAX)):
            log |= part
        await journal.close()
        found, digest = history.compare(log, "the journal")
        wrong += found
        everywhere: dict[Position, bytes] = {}
        for role, layer in layers.items():
            batches = await batches_of(layer, key.public)
            await layer.close()
            everywhere |= batches
            differing = [position for position, body in batches.items() if log.get(position) != body]
            wrong += [f"{role.value} has another batch than the journal at {position}" for position in differing]
            print(f"{role.value}: {len(batches)} batches of {len(log)}")
            if role is Role.PRIMARY:
                wrong += _same(history, batches, "the primary layer", digest)
        wrong += _same(history, everywhere, "all layers", digest)
    return wrong


def _same(history: History, batches: dict[Position, bytes], location: str, digest: str) -> list[str]:
    wrong, found = history.compare(batches, location)
    if found != digest and not wrong:
        wrong.append(f"{location} leads to another state than the journal")
    return wrong


def _is_at_rest(url: str) -> bool:
    """Return whether this coordinator is the writer, and the primary layer has everything."""
    try:
        with urllib.request.urlopen(f"{url}/ledger", timeout=2) as answer:
            now: dict[str, Any] = json.load(answer)
    except OSError, ValueError:
        return False
    return (now["da_state"], now["pending"], now["unshipped"]) == ("healthy", 0, 0)


def _registration(name: str, capacity_gb: int) -> bytes:
    return json.dumps({"id": name, "zone": "a", "addr": "127.0.0.1:1", "capacity_gb": capacity_gb}).encode()


def _post(url: str, body: bytes, request_id: str) -> int | None:
    """Return the status of the answer, or None without one."""
    headers = {"content-type": "application/json", "weft-request-id": request_id}
    request = urllib.request.Request(url, body, headers)
    try:
        with urllib.request.urlopen(request, timeout=_ANSWER_S_MAX) as answer:
            status: int = answer.status
            return status
    except urllib.error.HTTPError as error:
        return error.code
    except OSError, ValueError:
        return None
    except Exception as error:
        # A connection that breaks during an answer raises various http.client exceptions.
        if type(error).__module__ == "http.client":
            return None
        raise
