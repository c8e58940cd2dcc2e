"""One seed: changes a source, and compares each call through Weft with the same call on the source."""

import json
import random
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import fsspec

from tests.process.conftest import Pool
from tests.process.datasets.differential.calls import Call, content_call, kernel_call, metadata_call
from tests.process.datasets.differential.sources import Published
from weft.cli.demo.crew import Child

SETTLED_NS = 20_000_000
"""Two ticks of the slowest kernel clock, instead of 2 s, so that changed files are cached soon."""
_NO_TTL_S, _LONG_TTL_S = 0, 600
_CHANGES = 6


class Comparison:
    """`mounter` runs `mounts_on_request.py`, or is None where there is no FUSE."""

    def __init__(self, pool: Pool, source: Published, rng: random.Random, mounter: Child | None, point: Path) -> None:
        self._pool, self._source, self._tree, self._rng = pool, source, source.tree, rng
        self._mounter, self._point, self._history = mounter, point, [source.url]
        self._fresh, self._root = self._cached(ttl=_NO_TTL_S)

    def run(self) -> None:
        lasting = self._cached(ttl=_LONG_TTL_S)[0]
        with self._mounted(_NO_TTL_S, False):
            for _ in range(_CHANGES):
                with self._files_held_open():
                    self._history.append(self._tree.change())
                    self._source.publish()
                    time.sleep(self._rng.choice([0.2, 1, 1]) * SETTLED_NS / 1e9)  # A record lasts at least 1 ms.
                    self._compare(content_call(self._rng, self._tree, self._root), self._source.direct(), lasting)
                    if (system := self._rng.choice([self._fresh, lasting])) is lasting:
                        system.invalidate_cache()
                    self._compare_calls(system)
        # The source no longer changes, so everything may be cached.
        immutable = self._rng.random() < 0.7
        with self._mounted(_LONG_TTL_S + 1, immutable):
            system = self._cached(ttl=_LONG_TTL_S + 1, immutable=immutable)[0]
            for _ in range(3):
                self._compare_calls(system)

    def _cached(self, **options: Any) -> tuple[Any, str]:
        options |= {"url": self._pool.url, "secret": self._pool.secret}
        return fsspec.url_to_fs(f"weftcache::{self._source.url}", weftcache=options)

    def _compare_calls(self, system: Any) -> None:
        for choose in (content_call, metadata_call):
            self._compare(choose(self._rng, self._tree, self._root), self._source.direct(), system)
        call = kernel_call(self._rng, self._tree)
        if self._mounter:
            self._compare(call, self._tree.root, self._point)

    def _compare(self, call: Call, direct: Any, cached: Any) -> None:
        expected = _outcome(call, direct)
        if self._source.failures and self._rng.random() < 0.25:
            with self._source.server.failing(status := self._rng.choice(self._source.failures)):
                got = _outcome(call, cached)
                if isinstance(got, Exception) and not isinstance(got, FileNotFoundError):
                    is_right = True
                else:  # fsspec itself takes a failed HTTP listing for an empty one.
                    lists = self._root.startswith("http") and ("*" in str(call) or not isinstance(got, Exception))
                    is_right = _agree(got, expected) or (lists and _agree(got, _outcome(call, direct)))
            self._require(is_right, f"{call} during status {status}", got, expected)
        self._require(_agree(got := _outcome(call, cached), expected), call, got, expected)

    @contextmanager
    def _files_held_open(self) -> Iterator[None]:
        """A file that is open during a change gives the old content, the new one, or an error."""
        path = self._tree.root / (name := self._tree.likely_file())
        if not path.is_file() or "no-validator" in self._source.url:
            yield
            return
        with ExitStack() as stack:
            files = [stack.enter_context(self._fresh.open(f"{self._root}/{name}"))]
            files += [stack.enter_context((self._point / name).open("rb"))] if self._mounter else []
            old, beginnings = path.read_bytes(), [file.read(4) for file in files]
            yield
            for file, beginning in zip(files, beginnings, strict=True):
                with suppress(OSError):
                    got = beginning + file.read()
                    self._require(got in (old, _outcome(Path.read_bytes, path)), f"{file}, held open", got, old)

    @contextmanager
    def _mounted(self, ttl_s: float, immutable: bool) -> Iterator[None]:
        self._history.append(f"mount with {ttl_s=}, {immutable=}")
        self._ask([self._source.url, str(self._point), ttl_s, immutable])
        try:
            yield
        finally:
            self._ask(None)

    def _ask(self, request: object) -> None:
        if self._mounter:
            self._mounter.say(json.dumps(request))
            self._mounter.line_with("ready", 100)

    def _require(self, is_right: bool, call: object, got: object, expected: object) -> None:
        assert is_right, f"{call}\nWeft: {got!r:.900}\nsource: {expected!r:.900}\nafter {self._history}"


def _outcome(call: Call, subject: Any) -> Any:
    try:
        return call(subject)
    except Exception as error:
        return error.with_traceback(None)


def _agree(got: Any, expected: Any) -> bool:
    return isinstance(got, Exception) if isinstance(expected, Exception) else got == expected
