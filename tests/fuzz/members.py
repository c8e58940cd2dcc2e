"""What the members of a chain or a committee store and send, and the notes beside a shared journal."""

import asyncio
import io
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from harness.core import register_node
from tests.fuzz.running import Parser
from weft.coordinator.chain import blocks
from weft.coordinator.chain.cache import ChainCache, Checkpoint
from weft.coordinator.chain.requests import Request, Submitted, open_request, sign_request
from weft.coordinator.committee import messages
from weft.coordinator.committee.vault import FileVault
from weft.coordinator.writer import leader_election
from weft.ledger.availability import shipping_checkpoint
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.incomplete_mark import Filling, read_filling
from weft.model.chain import Chain, ChainMember
from weft.model.digest_encoding import NO_DIGEST, canonical_bytes
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.system_clock import SystemRandom
from weft.runtime.telemetry import Log

_KEY = SigningKey(bytes(32), Domain.CHAIN)
_MEMBERS = tuple(ChainMember(key=_KEY.public.hex(), address=f"http://c{number}:8080") for number in range(4))
_CHAIN = Chain(founded_ms=1, is_encrypted=True, members=_MEMBERS, position=1, snapshot=b"state")


def parsers() -> list[Parser]:
    command = canonical_bytes(register_node("a"))
    submitted = (Submitted("a", True, "ada@lab", command),)
    request = Request(chain=_CHAIN.chain_id, member=0, number=1, reign=1, process="a:1", commands=submitted)
    pulse = leader_election.Pulse(term=1, writer="a:1", count=2)
    shipped = shipping_checkpoint.Checkpoint(layer="a", position=1, digest=NO_DIGEST)
    return [
        _checkpoint_parser(),
        _vault_parser(),
        Parser("chain request", _open_signed, [sign_request(request, _KEY)[64:]]),
        Parser("chain command", lambda content: blocks._open(Submitted("a", True, None, content)), [command]),
        _message_parser("committee request", messages.read_request, messages.Describe()),
        _message_parser("committee reply", messages.read_reply, messages.KeyBegun(session=b"a", package=b"b")),
        Parser("pulse", leader_election._parse, [canonical_bytes(pulse)]),
        Parser("journal note", _read_note, [canonical_bytes(one) for one in (Filling(filled_until=1), shipped)]),
    ]


def _checkpoint_parser() -> Parser:
    cache = ChainCache(_CHAIN, Path("cache"), path := Path("checkpoint"), _KEY, _KEY)
    marks = blocks.first_marks(_CHAIN)
    written = Checkpoint(chain=_CHAIN.chain_id, height=1, marks=marks, position=1, log_digest=NO_DIGEST)
    cache.write_checkpoint(written)

    def parse(content: bytes) -> None:
        path.write_bytes(content)
        assert cache.read_checkpoint() in (None, written)

    return Parser("checkpoint", parse, [path.read_bytes()])


def _vault_parser() -> Parser:
    vault, path, seeds = FileVault(Path("vault"), b"new", SystemRandom(), [b"old"]), Path("vault/share"), []
    for value in (b"first", b"second"):
        vault.write(path.name, value)
        content = path.read_bytes()
        # Most changes of the whole file would hit its padding.
        seeds += [content, content[:64] + content[len(content) // 2 :][:64]]

    def parse(content: bytes) -> None:
        path.write_bytes(content)
        assert vault.read(path.name) in (b"first", b"second")

    return Parser("vault", parse, seeds)


def _open_signed(body: bytes) -> object:
    """A faulty member signs anything."""
    return open_request(_KEY.sign(body) + body, _CHAIN), open_request(body, _CHAIN)


def _message_parser(name: str, read: Callable[[messages.PeerEnvelope], object], seed: msgspec.Struct) -> Parser:
    envelope = partial(messages.PeerEnvelope, sender=b"a", receiver=b"b", id=b"1", at_ms=1, is_reply=False)
    return Parser(name, lambda body: read(envelope(body=body)), [canonical_bytes(seed)])


def _read_note(content: bytes) -> None:
    async def last_note() -> bytes:
        return content

    async def read() -> None:
        journal = MemoryJournal()
        journal.last_note = last_note
        await read_filling(journal)
        await shipping_checkpoint.ShippingCheckpoint(journal, "a", Log(io.StringIO(), lambda: 0)).read()

    asyncio.run(read())
