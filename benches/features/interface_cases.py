"""The cases of the other interfaces: asyncio, HTTP, fsspec, a mount and the command line.

Each case is measured before the next is made, so its functions may use the variables of the loop around it.
"""
# ruff: noqa: B023

import asyncio
import http.client
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import fsspec
import httpx
import numpy as np

import weft
from benches.features.comparison import Case, Operation
from benches.features.setting import SIZES, SYNCED, Setting, changed, random_bytes, write_synced
from harness.clusters import DEADLINE_S
from harness.unavailable import Unavailable
from weft.runtime.command_failed import CommandFailed

_LISTED = 200


def asynchronous(setting: Setting) -> Iterator[Case]:
    url = f"http://127.0.0.1:{setting.manager.serve_json().pop()}"
    with asyncio.Runner() as loop, weft.Endpoint() as owner, weft.Endpoint() as reader:
        ours, theirs = weft.AsyncClient(), httpx.AsyncClient(base_url=url, trust_env=False)

        def at_once(start: Operation, count: int) -> Operation:
            async def gather() -> None:
                await asyncio.gather(*(start() for _ in range(count)))

            return lambda: loop.run(gather())

        for count in (1, 32):
            get = partial(theirs.get, "/1")
            yield Case(f"{count} requests at once", "httpx", at_once(ours.show_health, count), at_once(get, count))
        loop.run(ours.close())
        loop.run(theirs.aclose())
        peer, shared = reader.connect(owner.metadata), setting.manager.dict()
        for label, size_bytes in SIZES.items():
            content, into = random_bytes(size_bytes), bytearray(size_bytes)
            shared["key"] = content
            with owner.register(content) as memory:
                read = at_once(partial(peer.read, memory.advertise(), into), 1)
                fetch = at_once(partial(asyncio.to_thread, shared.get, "key"), 1)
                yield Case(f"await a transfer of {label}", "multiprocessing manager, in a thread", read, fetch)


def http_client(setting: Setting) -> Iterator[Case]:
    _fill_folder(setting)
    port = setting.manager.serve_json().pop()
    with weft.Client() as client, closing(http.client.HTTPConnection("127.0.0.1", port, DEADLINE_S)) as connection:

        def get(count: int) -> object:
            connection.request("GET", f"/{count}")
            return json.load(connection.getresponse())

        yield Case("one record", "http.client", client.show_health, partial(get, 1))
        yield Case(f"{_LISTED} names", "http.client", partial(client.list_names, under="listed"), partial(get, _LISTED))


def file_system(setting: Setting) -> Iterator[Case]:
    ours, theirs, path = fsspec.filesystem("weft"), fsspec.filesystem("file"), setting.folder / "piped"
    for label, size_bytes in SIZES.items():
        write_synced(path, content := random_bytes(size_bytes))
        ours.pipe("piped", content)
        yield Case(
            f"pipe {label}", SYNCED, lambda: ours.pipe("piped", changed(content)), lambda: write_synced(path, content)
        )
        yield Case(f"cat {label}", "local fsspec", partial(ours.cat, "piped"), partial(theirs.cat, path))
        cached = fsspec.filesystem("weftcache", target_protocol="file")
        yield Case(
            f"cat {label} through weftcache", "local fsspec", partial(cached.cat, str(path)), partial(theirs.cat, path)
        )
    folder = _fill_folder(setting)
    yield Case(
        f"ls {_LISTED} files", "local fsspec", partial(ours.ls, "listed"), partial(theirs.ls, folder, detail=True)
    )
    yield Case("isdir", "local fsspec", partial(ours.isdir, "listed"), partial(theirs.isdir, folder))


def mount(setting: Setting) -> Iterator[Case]:
    (point := setting.folder / "mounted").mkdir()
    child = setting.host.start("mount", "-m", "weft.cli", "mount", str(point))
    try:
        child.line_with("shows", DEADLINE_S)
    except CommandFailed:
        raise Unavailable(child.last_line) from None
    try:
        ours, theirs = point / "objects" / "written", setting.folder / "written"
        for label, size_bytes in SIZES.items():
            content = random_bytes(size_bytes)
            for path in (ours, theirs):
                path.write_bytes(content)
            yield Case(
                f"write {label}",
                SYNCED,
                lambda: ours.write_bytes(changed(content)),
                lambda: write_synced(theirs, content),
            )
            yield Case(f"read {label}", "local file", ours.read_bytes, theirs.read_bytes)
        folder = _fill_folder(setting)
        yield Case("stat", "local file", ours.stat, theirs.stat)
        yield Case(
            f"list {_LISTED} files",
            "local folder",
            partial(os.listdir, ours.with_name("listed")),
            partial(os.listdir, folder),
        )
    finally:
        child.end()


def command_line(setting: Setting) -> Iterator[Case]:
    command = partial(_command, Path(sys.executable).with_name("weft"))
    python = partial(_command, sys.executable, "-c")
    yield Case("weft --help", "import click", command("--help"), python("import click"))
    yield Case("weft status", "import click, httpx, rich", command("status"), python("import click, httpx, rich.table"))
    yield Case("weft run -- true", "an empty Python program", command("run", "--", "true"), python("pass"))
    source, copy = setting.folder / "source.npy", setting.folder / "copy.npy"
    copying = python(f"import shutil; shutil.copy({str(source)!r}, {str(copy)!r})")
    loading = python(f"import numpy; numpy.load({str(source)!r})")
    for label, size_bytes in SIZES.items():
        np.save(source, np.frombuffer(random_bytes(size_bytes), "u1"))
        digest, put = setting.cluster.put(source), command("put", source)

        def put_new() -> None:
            with source.open("r+b") as file:
                file.seek(-16, os.SEEK_END)
                file.write(os.urandom(16))
            put()

        yield Case(f"weft put, {label}", "Python copies it", put_new, copying)
        yield Case(f"weft get, {label}", "Python copies it", command("get", digest, "--output", copy), copying)
        yield Case(f"weft load, {label}", "Python loads it", command("load", source, "loaded", "--replace"), loading)


def _command(*arguments: object) -> Operation:
    return partial(subprocess.run, list(map(str, arguments)), capture_output=True, timeout=DEADLINE_S, check=True)


def _fill_folder(setting: Setting) -> Path:
    """A local folder of small files. The objects below `listed/` are the same."""
    if not (folder := setting.folder / "listed").exists():
        folder.mkdir()
        digest = setting.cluster.put(b"listed")
        with weft.Client() as client:
            for number in range(_LISTED):
                (folder / str(number)).write_bytes(b"listed")
                client.name_object(name=f"listed/{number}", hash=digest)
    return folder
