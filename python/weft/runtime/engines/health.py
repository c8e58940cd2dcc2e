"""Health checks and model discovery for the engines of one machine.

Each engine is checked by its own task, so one that hangs delays no other. Any status below 500 passes, because an
engine may have no `/health` route, or require an API key for it. As with Kubernetes probes, certificates are not
verified. The requests therefore carry no credentials.
"""

import asyncio
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

import msgspec

from weft.model.constants import MIB
from weft.model.decoding import decode_json
from weft.model.engine_pool import MODELS_MAX, PoolSnapshot
from weft.model.errors import WeftError
from weft.model.url_redaction import redact
from weft.runtime.engines.handoff_files import HandoffFile
from weft.runtime.http import HttpxHttp
from weft.runtime.interfaces import Answer, Http
from weft.runtime.restarting import start_background

CHECK_MS: Final = 2_000
"""The pause between checks. Engines log each request, so they are not checked more often."""
TIMEOUT_MS: Final = 3_000
_FAILURES_MAX: Final = 2
"""Consecutive failed checks that take an engine out of service. A busy engine may miss a single one."""
_MODEL_NAME_MAX: Final = 256
"""The limit of heartbeats. A longer name would get every heartbeat of the node rejected."""


class _Model(msgspec.Struct):
    id: str


class _ModelList(msgspec.Struct):
    """The response to OpenAI's `GET /v1/models`."""

    data: list[_Model]


@dataclass
class _Engine:
    """The result of an engine's checks. `is_healthy` is None before the first one."""

    is_healthy: bool | None = None
    failures: int = 0
    models: tuple[str, ...] = ()


class EngineHealth:
    """Checks engines in the background. Calls `changed` when a result changes, and `remark` with a log message."""

    def __init__(self, changed: Callable[[], None], remark: Callable[[str], None]) -> None:
        self._changed = changed
        self._remark = remark
        self._engines: dict[str, _Engine] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._stopping: set[asyncio.Task[None]] = set()

    def follow(self, files: Iterable[HandoffFile], pools: Iterable[PoolSnapshot]) -> None:
        """Check the running engines among `pools` from now on, unless their files disable it."""
        urls = {one.handoff.url for one in files if one.handoff.health_check} & {pool.url for pool in pools}
        for url in self._engines.keys() - urls:
            del self._engines[url]
            task = self._tasks.pop(url)
            task.cancel()
            self._stopping.add(task)
            task.add_done_callback(self._stopping.discard)
        for url in urls - self._engines.keys():
            self._start(url)

    def apply(self, pool: PoolSnapshot) -> PoolSnapshot:
        """Add the results to a pool. An unresponsive engine is not ready but keeps its URL, unlike a stopped one."""
        engine = self._engines.get(pool.url or "")
        if engine is None:
            return pool
        return msgspec.structs.replace(
            pool,
            ready=bool(engine.is_healthy),
            slots_free=pool.slots_free if engine.is_healthy else 0,
            url=None if engine.is_healthy is None else pool.url,
            models_available=pool.models_available or engine.models,
        )

    async def stop(self) -> None:
        """Cancel all checks, and close their connections."""
        self.follow((), ())
        if self._stopping:
            await asyncio.wait(self._stopping, timeout=TIMEOUT_MS / 1_000)

    def _start(self, url: str) -> None:
        engine = self._engines[url] = _Engine()
        root = redact(url).rstrip("/").removesuffix("/v1")

        async def watch() -> None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            http = HttpxHttp(context=context)
            try:
                while self._engines.get(url) is engine:
                    await self._check(http, root, engine)
                    await asyncio.sleep(CHECK_MS / 1_000)
            finally:
                await http.close()

        self._tasks[url] = start_background("checking an engine", watch)

    async def _check(self, http: Http, root: str, engine: _Engine) -> None:
        before = engine.is_healthy, engine.models
        failure = await _failure(http, f"{root}/health")
        if failure is None:
            # An engine that does not list its models is still usable.
            with suppress(WeftError, msgspec.DecodeError):
                engine.models = _parse_models(await _get(http, f"{root}/v1/models"))
            if engine.is_healthy is False:
                self._remark(f"the engine at {root} passes its health check again")
            engine.is_healthy, engine.failures = True, 0
        elif engine.is_healthy is not False:
            engine.failures += 1
            if engine.is_healthy is None or engine.failures >= _FAILURES_MAX:
                engine.is_healthy = False
                self._remark(
                    f"an engine gets no jobs until it passes its health check: {failure}; check the engine, or set "
                    '"health_check": false in its service discovery file'
                )
        if (engine.is_healthy, engine.models) != before:
            self._changed()


async def _failure(http: Http, url: str) -> str | None:
    """Why a health check failed, or None if it passed."""
    try:
        status = (await _get(http, url)).status
    except WeftError as error:
        return error.message
    return None if status < HTTPStatus.INTERNAL_SERVER_ERROR else f"{url} returned status {status}"


async def _get(http: Http, url: str) -> Answer:
    # An idle connection would occupy one of the few HTTP threads of llama-server.
    headers = {"connection": "close"}
    return await http.send("GET", url, headers=headers, body=b"", timeout_ms=TIMEOUT_MS, answer_bytes_max=4 * MIB)


def _parse_models(answer: Answer) -> tuple[str, ...]:
    listed = decode_json(answer.body, _ModelList).data
    return tuple(sorted({one.id for one in listed if 0 < len(one.id.encode()) <= _MODEL_NAME_MAX}))[:MODELS_MAX]
