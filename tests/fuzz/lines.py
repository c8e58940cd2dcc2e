"""Short texts that Weft splits: cursors of layers, small files, and the output of other programs."""

import asyncio
import json
import os
import ssl
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock, patch

import certifi

from tests.fuzz.running import Parser
from weft import config
from weft.api.server.redaction import redact_json
from weft.client.datasets.http_source import HttpSource
from weft.config import addresses, trusted_authorities
from weft.jobs import single_copy
from weft.jobs.slurm import allocation
from weft.ledger.availability.layers import merged_listing
from weft.ledger.availability.layers.celestia import layer
from weft.ledger.availability.layers.validator_keys import KEYS_FILE, FirstKeys
from weft.ledger.availability.server import key
from weft.ledger.journal import nats_sync
from weft.ledger.journal.lock import ProcessLock
from weft.model.journal_address import parse_journal
from weft.runtime import presence
from weft.runtime.httpx_import import httpx
from weft.runtime.system_clock import SystemRandom

_JOB = b"JobId=7 JobName=a\n   Nodes=n[1-2] CPU_IDs=0-3 Mem=1024 GRES=\nJobId=8 JobName=b\n"
_VARZ = b'{"jetstream":{"config":{"sync_always":true}}}'


def parsers() -> list[Parser]:
    here = Path.cwd()
    authority = trusted_authorities._CERTIFICATE.findall(Path(certifi.where()).read_text(encoding="utf-8"))[0]
    held = ProcessLock.take(Path("held.lock"))
    return [
        _text("Celestia cursor", layer._parse, "7:1"),
        _text("quorum cursor", lambda text: merged_listing.parse_positions(text, "a"), f"{'a' * 16}=7,{'b' * 16}=1"),
        _text("transports", single_copy._without_single_copy, "sm:aux,\\cma,tcp", "^xpmem"),
        _text("index page", _list_links, "http://a/b/c%20d\n./e/\n?C=N\n../"),
        Parser("Slurm job", read_slurm_job, [_JOB]),
        _file("hosts", _read_hosts, b"127.0.0.1 localhost ada # comment\n::1\tip6\n"),
        _file("held.lock", lambda path: (held, ProcessLock.take(path)), b"7 ada\n", accepts_seeds=False),
        _file(presence._beside(Path("other.lock")).name, _read_holder, b"ab ada\n", name="lock holder"),
        _file(config.ENCRYPTION_FILE, lambda _: config.is_encrypted({}, b"a", here), b"on " + b"ab" * 16 + b"\n"),
        _file(KEYS_FILE, lambda _: FirstKeys(here).find("http://a:1"), b'{"http://a:1":"%s"}' % (b"ab" * 32)),
        _file(key.FILE_NAME, lambda _: key.open_key(here, SystemRandom()), b"ab" * 32 + b"\n"),
        _file("authorities", _read_authorities, b"# a comment\n" + authority.encode()),
        Parser("NATS settings", _check_nats, [_VARZ]),
        _text("redacted JSON", _redact, "see 's3://key:a/b@bucket/x?v=1'"),
    ]


def _text(name: str, parse: Callable[[str], object], *seeds: str) -> Parser:
    return Parser(name, lambda content: parse(os.fsdecode(content)), [seed.encode() for seed in seeds])


def _file(
    file: str, read: Callable[[Path], object], seed: bytes, *, name: str = "", accepts_seeds: bool = True
) -> Parser:
    def parse(content: bytes) -> object:
        (path := Path(file).absolute()).touch(0o600)
        path.write_bytes(content)
        return read(path)

    return Parser(name or file, parse, [seed], accepts_seeds)


def _list_links(links: str) -> object:
    """fsspec finds the links in the page, and decodes it without errors."""
    found = os.fsencode(links).decode(errors="ignore").split("\n")
    source = HttpSource(Mock(protocol="http", storage_options={}, ls=lambda *_, **__: found))
    source.stat = lambda *_, **__: None
    return list(source.list("http://a/b"))


def read_slurm_job(output: bytes) -> object:
    with patch.object(allocation, "_ask", lambda *_: output.decode(errors="replace")):
        return allocation._allocated_mib({}, "7")


def _read_hosts(path: Path) -> object:
    with patch.object(addresses, "_HOSTS_FILE", path):
        return addresses.own_names()


def _read_holder(_: Path) -> object:
    """Without the wait for the holder's answer."""
    with patch.multiple(presence, _ANSWER_S=0, _SAME_NAME_ANSWER_S=0, _unanswered=set()):
        return presence.holder_elsewhere(Path("other.lock"))


def _read_authorities(path: Path) -> ssl.SSLContext | None:
    return trusted_authorities.read_authorities({"SSL_CERT_FILE": str(path)})


def _check_nats(body: bytes) -> None:
    async def check() -> None:
        async with httpx.AsyncClient(
            transport=httpx.MockTransport(lambda _: httpx.Response(200, content=body))
        ) as http:
            await nats_sync._check_server(http, "http://a:1", parse_journal("nats://a?monitor=a:1", "X"))

    asyncio.run(check())


def _redact(text: str) -> object:
    """A response is valid JSON, with users' text in its strings."""
    return json.loads(redact_json(json.dumps([os.fsencode(text).decode(errors="replace")]).encode()))
