"""A batch that was not written with the cluster's secret is never returned, and so never applied or published."""

import hmac
from pathlib import Path

import pytest
from msgspec.structs import replace

from harness.core import append_all, core_with_nodes
from harness.fakes import KEYRING, SECRET
from tests.api_client import node_body, running_coordinator
from tests.coordinator.test_recovering import offline_ledger
from weft.ledger.journal import Journal, MemoryJournal, SqliteJournal
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.model.batch import Batch, Entry, SealedBatch, seal, unseal
from weft.model.celestia_namespace import derive_namespace
from weft.model.errors import JournalDamaged, LaterVersion, Misconfigured
from weft.model.events import NodeRemoved
from weft.model.ids import NodeId, Position
from weft.model.keyring import Keyring, Phase, successor
from weft.model.signing_keys import derive_seed
from weft.runtime.closing import closing

RELEASED = core_with_nodes("1", "2").log
"""Unsigned batches, as earlier versions write them."""
FIRST, SECOND = (successor(SECRET, derive_namespace(bytes(32)), serial, bytes(32)) for serial in (1, 2))
OTHER = Keyring((b"another secret",))


def opened(journal: Journal, keyring: Keyring = KEYRING, *, is_shared: bool = True) -> AuthenticatedJournal:
    return AuthenticatedJournal(journal, lambda: keyring, is_shared=is_shared)


def sign(batch: Batch, keyring: Keyring) -> SealedBatch:
    return opened(MemoryJournal(), keyring).seal(batch)


async def next_batch(journal: Journal) -> Batch:
    """A batch that removes node 1, with the other fields of the last one."""
    (last,) = await journal.read(Position(await journal.tail() - 1), 1)
    entry = Entry(sequence=last.batch.entries[-1].sequence + 1, cause="x", event=NodeRemoved(node_id=NodeId("1")))
    return replace(last.batch, position=Position(last.batch.position + 1), parent=last.digest, entries=(entry,))


async def log_signed_by(*keyrings: Keyring) -> MemoryJournal:
    """A released log, and then one batch under each keyring."""
    await append_all(journal := MemoryJournal(), RELEASED)
    for keyring in keyrings:
        sealed = sign(await next_batch(journal), keyring)
        await journal.append(sealed, await journal.tail())
    return journal


async def read_all(journal: Journal, count_max: int = 100) -> list[SealedBatch]:
    log: list[SealedBatch] = []
    while run := await journal.read(Position(len(log)), count_max):
        log += run
    return log


@pytest.mark.parametrize("count_max", [1, 100])
@pytest.mark.parametrize("forgery", ["unsigned", "copied signature", "another secret"])
async def test_forged_batch_cannot_follow_a_signed_one(forgery: str, count_max: int) -> None:
    journal = await log_signed_by(KEYRING)
    batch = await next_batch(journal)
    forged = {
        "unsigned": seal(replace(RELEASED[-1].batch, position=batch.position, parent=batch.parent)),
        "copied signature": seal(batch),
        "another secret": sign(batch, OTHER),
    }[forgery]
    await journal.append(forged, await journal.tail())
    with pytest.raises(JournalDamaged, match=f"position {batch.position} was not written with this cluster's secret"):
        await read_all(opened(journal), count_max)
    # A rebuild does not overwrite a shared journal.
    with pytest.raises(JournalDamaged, match="--from layers` with an unused schema or stream"):
        await read_all(opened(journal), count_max)


@pytest.mark.parametrize("is_shared", [False, True])
async def test_released_log_is_signed_from_its_next_batch(is_shared: bool) -> None:
    journal = opened(await log_signed_by(), is_shared=is_shared)
    assert await read_all(journal) == RELEASED
    assert journal.seal(await next_batch(journal)).batch.format == 2


def test_signature_is_hmac_under_an_hkdf_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stored journals depend on these bytes. The derivation is checked against test case 1 of RFC 5869."""
    sealed = sign(RELEASED[0].batch, OTHER)
    extracted = hmac.digest(b"weft/1 signing key", b"another secret", "sha256")
    key = hmac.digest(extracted, b"hmac journal\x01", "sha256")
    assert sealed.body[-32:] == sealed.batch.verifier == hmac.digest(key, sealed.body[:-32], "sha256")
    assert unseal(sealed.body, Position(1)) == sealed
    monkeypatch.setattr("weft.model.signing_keys._SALT", bytes(range(13)))
    derived = derive_seed(b"\x0b" * 22, bytes(range(0xF0, 0xFA)))
    assert derived.hex() == "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf"


async def test_no_byte_of_a_signed_batch_can_be_changed() -> None:
    *before, last = await read_all(await log_signed_by(KEYRING, KEYRING))

    async def read_with(body: bytes) -> None:
        await append_all(journal := MemoryJournal(), [*before, unseal(body, last.batch.position)])
        await read_all(opened(journal))

    await read_with(last.body)
    for index in range(len(last.body)):
        body = bytearray(last.body)
        body[index] ^= 1
        with pytest.raises((JournalDamaged, LaterVersion, Misconfigured)):
            await read_with(bytes(body))


async def test_shared_log_of_another_secret_is_refused() -> None:
    journal = await log_signed_by(KEYRING)
    with pytest.raises(Misconfigured, match="written with another secret"):
        await read_all(opened(journal, OTHER))
    assert await read_all(exclusive := opened(journal, OTHER, is_shared=False)) == await read_all(journal)
    assert exclusive.seal(await next_batch(journal)).body == sign(await next_batch(journal), OTHER).body


@pytest.mark.parametrize("count_max", [1, 2, 100])
@pytest.mark.parametrize("secrets", [(SECOND,), (SECRET, SECOND), (SECRET, FIRST, SECOND)])
async def test_current_secret_vouches_for_earlier_ones(secrets: tuple[bytes, ...], count_max: int) -> None:
    journal = await log_signed_by(*(Keyring((one,)) for one in (SECRET, SECRET, FIRST, FIRST, SECOND, SECOND)))
    reader = opened(journal, Keyring(secrets))
    for _ in range(2):
        assert await read_all(reader, count_max) == await read_all(journal)


async def test_replaced_secret_signs_no_more() -> None:
    journal = await log_signed_by(KEYRING, Keyring((FIRST,)))
    with pytest.raises(Misconfigured, match="secret was rotated"):
        await read_all(opened(journal))
    lagging = opened(journal, Keyring((SECRET, FIRST), Phase.PRESENT))
    await read_all(lagging)
    assert lagging.seal(await next_batch(journal)).batch.key_serial == 1
    with pytest.raises(JournalDamaged, match="not written with"):
        await read_all(opened(await log_signed_by(Keyring((FIRST,)), KEYRING), Keyring((SECRET, FIRST))))


@pytest.mark.parametrize("after_snapshot", [False, True])
@pytest.mark.parametrize(("remedy", "nodes"), [("rebuild", 1), ("authenticate", 0)])
async def test_coordinator_refuses_an_appended_row(
    tmp_path: Path, remedy: str, nodes: int, after_snapshot: bool
) -> None:
    ledger = offline_ledger(tmp_path)
    snapshots = ledger._snapshots()
    async with running_coordinator(SqliteJournal(tmp_path), snapshots=snapshots) as client:
        await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(1)]})
        if after_snapshot:
            await client.coordinator.snapshots.take()
    async with closing(SqliteJournal(tmp_path)) as journal:
        await journal.append(seal(replace(await next_batch(journal), format=1)), await journal.tail())
    with pytest.raises(JournalDamaged, match="not written with"):
        async with running_coordinator(SqliteJournal(tmp_path), snapshots=snapshots):
            pass
    for unforced in (ledger.rebuild("journal", None, forced=False), ledger.authenticate(forced=False)):
        with pytest.raises(JournalDamaged):
            await unforced
    await (ledger.rebuild("journal", None, forced=True) if remedy == "rebuild" else ledger.authenticate(forced=True))
    async with running_coordinator(SqliteJournal(tmp_path), snapshots=snapshots) as client:
        assert (await client.ok("GET", "/cluster"))["nodes"] == nodes
