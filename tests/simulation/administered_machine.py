"""A simulated machine as `weft up` runs it: a data directory with a key and a keyring, a node, and maybe a coordinator.

The coordinator, the agent, their keyring tasks and the client's failover are the product's. Tokens are checked, so a
machine without the secret is refused. There is no TLS.
"""

import asyncio
import io
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, cast

from msgspec import structs

from weft import config
from weft.agent.node import Agent
from weft.agent.node_keyring import NodeKeyring
from weft.agent.status_log import StatusLog
from weft.api.client.call import as_request, build_call, parse
from weft.api.client.failover import Failover
from weft.api.client.interfaces import Request, Response
from weft.api.coordinators import CLUSTER_HEADER, COORDINATORS_HEADER, ROLE_HEADER
from weft.api.rotation.keeper import KeyringKeeper
from weft.api.server.asgi import ASGIApp
from weft.config.machine_key import public_machine_key, read_machine_key
from weft.coordinator.app import Coordinator
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.keyring_task import KeyringTask
from weft.model.errors import WeftError
from weft.model.grant import http_token
from weft.model.ids import NodeId
from weft.model.keyring import Keyring
from weft.model.stripes import STRIPE_BYTES
from weft.runtime.telemetry import Log
from weft.testing.coordinators import make_coordinator
from weft.testing.journal_server import JournalServer, SharedDiskJournal
from weft.testing.lender_machine import SimulatedMachine
from weft.testing.loop import SimulatedLoop
from weft.testing.network import Network, SimulatedHttp
from weft.testing.process import Process

_RESTART_S: Final = 4.0
"""The supervisor's pause before it starts a process again."""


class MachineHttp:
    """Requests of one process, with the token of its machine's secret. It fails over if it has several URLs."""

    def __init__(
        self, network: Network, process: Process, urls: Sequence[str], secret: Callable[[], bytes], directory: Path
    ) -> None:
        self._http = SimulatedHttp(network, process, urls[0].removeprefix("http://"))
        self._secret, self._failover = secret, Failover(urls, is_on=len(urls) > 1)
        self._failover._env = {"WEFT_DATA_DIR": str(directory)}

    async def send(self, request: Request, timeout_s: float) -> Response:
        headers = {**request.headers, "authorization": f"Bearer {http_token(self._secret())}"}
        with self._failover.route(structs.replace(request, headers=headers)) as routed:
            return self._failover.accept(routed, await self._http.send(routed, timeout_s))

    async def close(self) -> None:
        pass


class AdministeredMachine(SimulatedMachine):
    """`name` is its hostname in the network, and `node_name` is what `--name` says."""

    def __init__(
        self, network: Network, server: JournalServer, urls: Sequence[str], directory: Path, *, order: int, seed: int
    ) -> None:
        loop: SimulatedLoop = network._loop
        name = f"m{order}"
        super().__init__(
            loop,
            network,
            network._note,
            lambda *_: True,
            name=name,
            order=order,
            lend_bytes=STRIPE_BYTES,
            seed=str(seed),
        )
        self.directory, self.node_name, self.names = directory, name, [name]
        self.runs_coordinator, self.is_up = False, False
        self.coordinator: Coordinator | None = None
        self._server, self._urls = server, urls
        self._coordinating: Process | None = None
        self._env = {"WEFT_DATA_DIR": str(directory)}

    @property
    def key(self) -> str:
        return public_machine_key(self.directory)

    @property
    def keyring(self) -> Keyring:
        keyring = config.find_keyring(self._env)
        assert keyring is not None
        return keyring

    def http(self, process: Process, secret: Callable[[], bytes], *urls: str) -> Any:
        return MachineHttp(self._network, process, urls or self._urls, secret, self.directory)

    def up(self) -> None:
        """As `weft up`."""
        if self.is_up:
            return
        self.is_up = True
        self.start()
        if self.runs_coordinator:
            seed = f"{self._seed} coordinator {self.name} {self.lives}"
            self._coordinating = Process(self._loop, self.name, seed=seed, clock=self.clock)
            self._coordinating.spawn(self._supervise_coordinator(self._coordinating))

    def down(self, *, in_order: bool = False) -> None:
        """Cut the power; or, `in_order`, let the node leave first."""
        self.is_up = False
        if in_order:
            self.stop()
            self._loop.run_until(lambda: self.process is None, 5)
        self.kill(silently=True)
        if self._coordinating is not None:
            self._network.stop_serving(self.name)
            self._coordinating.kill(silently=True)
            self._coordinating = self.coordinator = None

    async def _live(self, process: Process, stop: asyncio.Event) -> None:
        while not stop.is_set():
            keyring = _NodeKeyring(self._env, self)
            node = Agent(
                structs.replace(self._settings(), name=NodeId(self.node_name)),
                token=None,
                read_token=lambda: None,
                keyring=keyring,
                http=self.http(process, lambda ring=keyring: ring.find().current),
                listen=self._listener(process),
                clock=self.clock,
                rng=process.rng,
                status_log=StatusLog(announce=self._note, remark=self._note, failure=self._fail),
            )
            try:
                await node.run(stop)
            except WeftError as error:
                self._note(f"node {self.node_name} exits: {error.code}")
                await asyncio.sleep(_RESTART_S)
        self.process = None

    def _secret(self) -> bytes:
        return self.keyring.current

    def _fail(self, what: str, error: Exception) -> None:
        self.failures.append(f"{self.name}: {what}: {error!r}")

    async def _supervise_coordinator(self, supervisor: Process) -> None:
        while True:
            process = Process(self._loop, self.name, seed=str(supervisor.rng.random()), clock=self.clock)
            try:
                await process.spawn(self._coordinate(process))
            except WeftError as error:
                self._note(f"coordinator {self.name} exits: {error.message}")
            finally:
                process.kill(silently=not supervisor.alive)
            self.coordinator = None
            await asyncio.sleep(_RESTART_S)

    async def _coordinate(self, process: Process) -> None:
        """As `weft.coordinator.__main__`."""
        journal, keyring, key = SharedDiskJournal(self._server, process), self.keyring, read_machine_key(self.directory)
        log, keys = Log(io.StringIO(), self.clock.now_ms), ClusterKeys(keyring)
        coordinator = make_coordinator(
            journal,
            self.clock,
            process,
            log,
            secret=keys,
            machine_key=self.key,
            name=self.name,
            tokens=(http_token(keyring.current),),
            shared=journal,
            address=f"http://{self.name}",
        )
        await coordinator.start()
        keys.listen(
            lambda ring: coordinator.gate.rotate(
                map(http_token, ring.accepted), map(http_token, {*ring.secrets} - {*ring.accepted})
            )
        )

        async def connect() -> Any:
            return self.http(process, lambda: keys.keyring.current, coordinator.coordinators.writer_address)

        settings = SimpleNamespace(data_dir=self.directory, keyring=keyring, is_secret_kept=True)
        reporting = KeyringTask(coordinator, cast("config.CoordinatorSettings", settings), key, {}, log)
        reporting._keeper.actor, reporting._connect = f"weft@{self.name}", connect  # type: ignore[method-assign]
        process.spawn(reporting.run())
        process.spawn(_announce(coordinator, connect))
        self._network.serve(self.name, process, _with_headers(coordinator))
        self.coordinator = coordinator
        await coordinator.failed()


class _NodeKeyring(NodeKeyring):
    """It reports the simulated hostname, and leaves this process's data plane alone."""

    def __init__(self, env: dict[str, str], machine: AdministeredMachine) -> None:
        super().__init__(env, machine.node_name, lambda _: None)
        self._machine = machine

    def _open(self) -> KeyringKeeper | None:
        keeper = super()._open()
        assert keeper is not None
        keeper.actor = f"weft@{self._machine.name}"
        return keeper

    def _apply(self, keyring: Keyring) -> None:
        self._keyring = keyring


async def _announce(coordinator: Coordinator, connect: Callable[[], Any]) -> None:
    known = coordinator.coordinators
    call = build_call("announce_coordinator", {"address": known.address})
    while True:
        if not coordinator.writer.is_leader and known.writer_address:
            with suppress(WeftError):
                known.adopt(parse(call, await (await connect()).send(as_request(call, "announce"), 1.0)).coordinators)
        await asyncio.sleep(1.0)


def _with_headers(coordinator: Coordinator) -> ASGIApp:
    """Adds the headers that the real server has."""
    known = coordinator.coordinators

    async def app(scope: Any, receive: Any, send: Any) -> None:
        async def send_more(message: Any) -> None:
            if message["type"] == "http.response.start":
                more = {CLUSTER_HEADER: known.cluster_id, ROLE_HEADER: known.role}
                more[COORDINATORS_HEADER] = " ".join(known.addresses())
                message["headers"] += [(name.encode(), value.encode()) for name, value in more.items()]
            await send(message)

        await coordinator.app(scope, receive, send_more)

    return app
