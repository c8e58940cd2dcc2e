"""GET /state and POST /state/rebuild: the current state compared with one rebuilt from the log."""

import tempfile
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.fakes import KEYRING, SECRET, CountingRandom, FakeClock
from tests.api_client import ApiClient, node_body, running_coordinator
from weft.coordinator.limits import Limits
from weft.coordinator.recovery.rebuild import restore_from_journal
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.core.snapshot import describe
from weft.ledger.core.state import state_digest
from weft.ledger.journal import MemoryJournal, SqliteJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.ledger.journal.snapshot_store import SnapshotFolder, seal_snapshot
from weft.model.availability import Role
from weft.model.errors import JournalDamaged
from weft.model.ids import Position
from weft.model.journal_address import JournalKind, JournalLocation
from weft.model.signing_keys import Domain, SigningKey

KEY = SigningKey.from_secret(SECRET, Domain.PUBLISHER)


async def populate(client: ApiClient, count: int = 30) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    for number in range(count):
        await client.ok("POST", "/nodes", node_body(number), weft_request_id=f"r{number}")


async def layer_of(client: ApiClient, upto: int | None = None) -> MemoryLayer:
    """Return a layer that holds this coordinator's log, or its first `upto` batches."""
    layer = MemoryLayer(FakeClock(), CountingRandom())
    for sealed in (await client.coordinator._journal.read(Position(0), 1_000))[:upto]:
        await layer.put(wrap(KEY, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body))
    return layer


async def test_state_reports_digests_and_counts(client: ApiClient) -> None:
    await populate(client)
    shown = await client.ok("GET", "/state")
    state = client.coordinator.writer.state
    assert shown["position"] == state.marks.position == 32
    assert shown["state_digest"] == state_digest(state).hex()
    assert shown["log_digest"] == state.marks.log_digest.hex()
    assert shown["counts"]["nodes"] == 30
    assert (shown["term"], shown["writes"], shown["oldest"], shown["snapshot"]) == (1, True, 1, 0)


async def test_rebuild_from_journal_matches_current_state(client: ApiClient) -> None:
    await populate(client)
    report = await client.ok("POST", "/state/rebuild", {})
    shown = await client.ok("GET", "/state")
    assert (report["source"], report["same"], report["behind"]) == ("journal", True, 0)
    assert [report[name] for name in ("position", "state_digest")] == [shown["position"], shown["state_digest"]]


async def test_rebuild_from_layer_reports_missing_batches(client: ApiClient) -> None:
    await populate(client)
    client.coordinator.rebuilding.layers = {
        Role.PRIMARY: await layer_of(client),
        Role.SECONDARY: await layer_of(client, 20),
    }
    whole = await client.ok("POST", "/state/rebuild", {"from": "primary"})
    assert (whole["same"], whole["behind"], whole["blobs"]) == (True, 0, 32)
    part = await client.ok("POST", "/state/rebuild", {"from": "secondary"})
    assert (part["same"], part["behind"], part["position"]) == (True, 12, 20)


@pytest.mark.parametrize(
    ("source", "status", "code"), [("moon", 503, "DA_UNAVAILABLE"), ("layers", 503, "DA_UNAVAILABLE")]
)
async def test_rebuild_from_layers_requires_layers(client: ApiClient, source: str, status: int, code: str) -> None:
    await populate(client, 1)
    answer = await client("POST", "/state/rebuild", {"from": source})
    assert (answer.status_code, answer.json()["code"]) == (status, code)


async def test_unknown_layer_is_refused(client: ApiClient) -> None:
    await populate(client, 1)
    client.coordinator.rebuilding.layers = {Role.PRIMARY: await layer_of(client)}
    answer = await client("POST", "/state/rebuild", {"from": "primary,moon"})
    assert (answer.status_code, answer.json()["fields"]["field"]) == (422, "from")
    assert "moon" in answer.json()["error"]


async def test_gap_in_layer_is_refused_with_position(client: ApiClient) -> None:
    await populate(client)
    layer = await layer_of(client)
    del layer._blobs[6]
    client.coordinator.rebuilding.layers = {Role.PRIMARY: layer}
    answer = await client("POST", "/state/rebuild", {"from": "primary"})
    assert (answer.status_code, answer.json()["code"]) == (503, "journal_damaged")
    assert answer.json()["fields"]["position"] == 7


async def test_rebuild_uses_unverified_snapshot_and_reports_doubt(client: ApiClient) -> None:
    await populate(client)
    snapshot = describe(client.coordinator.writer.state)
    for terms, count in ((snapshot.terms, 0), ((), 1)):
        layer = await layer_of(client, 5)
        for piece in seal_snapshot(msgspec.structs.replace(snapshot, terms=terms), KEY):
            await layer.put(piece)
        client.coordinator.rebuilding.layers = {Role.PRIMARY: layer}
        report = await client.ok("POST", "/state/rebuild", {"from": "primary"})
        assert (report["same"], report["began_at"], len(report["doubts"])) == (True, 32, count)
    assert snapshot.log_digest.hex() in report["doubts"][0]
    assert "whether it continues the log up to position 5" in report["doubts"][0]


def settings(directory: Path, **limits: Any) -> dict[str, Any]:
    return {
        "snapshots": SnapshotFolder(directory / "snapshots", KEY),
        "limits": Limits(sweep_ms=3_600_000, **limits),
    }


def on_disk(directory: Path, **limits: Any) -> AbstractAsyncContextManager[ApiClient]:
    """Run a coordinator with a journal and snapshots in `directory`."""
    return running_coordinator(SqliteJournal(directory), **settings(directory, **limits))


async def test_restart_from_snapshot_matches_full_replay(tmp_path: Path) -> None:
    states: list[Any] = []
    async with on_disk(tmp_path) as client:
        await populate(client)
        await client.coordinator.snapshots.take()
        await client.ok("POST", "/nodes", node_body("after"))
        states.append(await client.ok("GET", "/state"))
    async with on_disk(tmp_path) as client:
        assert "snapshot loaded" in client.log.getvalue()
        again = await client.ok("GET", "/state")
        assert again["events"] == states[0]["events"] + 1, "only a term was added"
        assert again["counts"] == states[0]["counts"]
        assert (await client.ok("POST", "/state/rebuild", {}))["same"]
        repeat = await client.ok("POST", "/nodes", node_body(3), weft_request_id="r3")
        assert repeat["status"] == "joined", "a request from before the snapshot gets its first answer"
        metrics = (await client("GET", "/metrics", accept="text/plain")).text
        assert f"weft_nodes {again['counts']['nodes']}.0\n" in metrics


async def test_repeated_request_gets_first_answer_after_rebuild(tmp_path: Path) -> None:
    async with on_disk(tmp_path) as client:
        await populate(client)
    location, snapshots = JournalLocation(kind=JournalKind.SQLITE), SnapshotFolder(tmp_path / "snapshots", KEY)
    await restore_from_journal(location, tmp_path, snapshots, KEYRING, lambda _: None)
    async with on_disk(tmp_path) as client:
        assert "snapshot loaded" in client.log.getvalue()
        repeat = await client.ok("POST", "/nodes", node_body(3), weft_request_id="r3")
        assert repeat["status"] == "joined"


async def test_log_is_trimmed_after_snapshots(tmp_path: Path) -> None:
    async with on_disk(tmp_path, snapshot_events=20, kept_batches=5) as client:
        await populate(client, 60)
        await client.coordinator.snapshots.end()
        await client.ok("POST", "/nodes", node_body("last"))
        await client.coordinator.snapshots.end()
        shown = await client.ok("GET", "/state")
        assert shown["snapshot"] > 20
        assert 1 < shown["oldest"] <= min(client.coordinator.snapshots._folder.positions())
        gone = await client("GET", "/events?from=0&follow=false")
        assert (gone.status_code, gone.json()["fields"]["oldest"]) == (410, shown["oldest"])
        assert (await client.ok("POST", "/state/rebuild", {}))["same"]
    async with on_disk(tmp_path, snapshot_events=20, kept_batches=5) as client:
        assert (await client.ok("GET", "/cluster"))["nodes"] == 61


async def test_damaged_snapshot_falls_back_to_previous_one(tmp_path: Path) -> None:
    async with on_disk(tmp_path) as client:
        await populate(client, 10)
        await client.coordinator.snapshots.take()
        await client.ok("POST", "/nodes", node_body("a"))
        await client.coordinator.snapshots.take()
        await client.ok("POST", "/nodes", node_body("b"))
    newest = max((tmp_path / "snapshots").iterdir())
    content = newest.read_bytes()
    newest.write_bytes(content[:300] + bytes([content[300] ^ 1]) + content[301:])
    async with on_disk(tmp_path) as client:
        assert "a damaged snapshot was ignored" in client.log.getvalue()
        assert "snapshot loaded" in client.log.getvalue()
        assert (await client.ok("GET", "/cluster"))["nodes"] == 12


async def test_trimmed_log_without_snapshot_is_refused(tmp_path: Path) -> None:
    async with on_disk(tmp_path, snapshot_events=20, kept_batches=5) as client:
        await populate(client, 60)
        await client.coordinator.snapshots.end()
    for path in (tmp_path / "snapshots").iterdir():
        path.unlink()
    with pytest.raises(JournalDamaged, match="weft ledger rebuild"):
        await on_disk(tmp_path).__aenter__()


async def test_older_copy_of_journal_is_refused(tmp_path: Path) -> None:
    async with on_disk(tmp_path) as client:
        await populate(client, 10)
        await client.coordinator.snapshots.take()
    (tmp_path / "journal.sqlite").unlink()
    with pytest.raises(JournalDamaged, match="older copy, or lost"):
        await on_disk(tmp_path).__aenter__()


async def test_snapshot_of_another_log_is_ignored(tmp_path: Path) -> None:
    (tmp_path / "one").mkdir()
    async with on_disk(tmp_path / "one") as client:
        await populate(client, 10)
    (tmp_path / "two").mkdir()
    async with on_disk(tmp_path / "two") as client:
        await client.ok("POST", "/cluster", {"name": "other"})
        await client.coordinator.snapshots.take()
    (tmp_path / "one" / "snapshots").mkdir(exist_ok=True)
    for path in (tmp_path / "two" / "snapshots").iterdir():
        path.rename(tmp_path / "one" / "snapshots" / path.name)
    async with on_disk(tmp_path / "one") as client:
        assert "a snapshot from another log was ignored" in client.log.getvalue()
        assert (await client.ok("GET", "/cluster"))["nodes"] == 10


async def test_memory_journal_has_no_snapshots() -> None:
    async with running_coordinator(MemoryJournal()) as client:
        assert client.coordinator.snapshots.newest == 0


async def test_rebuild_from_layer_starts_at_its_snapshot() -> None:
    clock, random = FakeClock(), CountingRandom()
    layer = MemoryLayer(clock, random)
    with tempfile.TemporaryDirectory() as folder:
        made = settings(Path(folder))
        async with running_coordinator(SqliteJournal(Path(folder)), layers={Role.PRIMARY: layer}, **made) as client:
            await populate(client)
            position = await client.coordinator.snapshots.take()
            await client.ok("POST", "/nodes", node_body("after"))
            layer._blobs = layer._blobs[position:]
            report = await client.ok("POST", "/state/rebuild", {"from": "primary"})
            assert (report["same"], report["behind"], report["began_at"]) == (True, 0, position)
