"""The witness over HTTP: storing, reading, signing and access control."""

import asyncio
import hashlib
import io
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from weft.api.server import Gate
from weft.ledger.availability.server.blob_log import BlobLog
from weft.ledger.availability.server.blob_store import BlobStore
from weft.ledger.availability.server.service import Witness
from weft.model.digest_encoding import sha3_hex
from weft.model.signing_keys import Domain, PublicKey, SigningKey, validator_statement, verify
from weft.runtime.telemetry import Log

KEY = SigningKey(b"\x01" * 32, Domain.VALIDATOR)
CLUSTER = SigningKey.from_secret(b"cluster", Domain.PUBLISHER).public
BLOB = b"hello world"
COMMITMENT = sha3_hex(BLOB)
AUTH = {"authorization": "Bearer token"}


class SystemRandom:
    def draw(self, size_bytes: int) -> bytes:
        return os.urandom(size_bytes)


def run(
    directory: Path,
    scenario: Callable[[httpx.AsyncClient, BlobStore], Awaitable[None]],
    *,
    key: SigningKey | None = None,
) -> None:
    async def main() -> None:
        store = BlobStore(BlobLog(directory))
        log = Log(io.StringIO(), lambda: 0)
        witness = Witness(store, Gate(["token"]), SystemRandom(), log, key=key, name="v1")
        transport = httpx.ASGITransport(app=witness.app)
        async with (
            asyncio.timeout(10),
            httpx.AsyncClient(transport=transport, base_url="http://witness", headers=AUTH) as client,
        ):
            await scenario(client, store)
        await store.close()

    asyncio.run(main())


async def put(client: httpx.AsyncClient, blob: bytes, **headers: str) -> httpx.Response:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await client.put(f"/blob/{sha3_hex(blob)}", content=blob, headers=named)


def test_stored_blob_is_returned(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        answer = await put(client, BLOB)
        assert (answer.status_code, answer.json()) == (200, {"commitment": COMMITMENT, "height": 1})
        got = await client.get(f"/blob/{COMMITMENT}")
        assert (got.status_code, got.content) == (200, BLOB)
        assert got.headers["content-type"] == "application/octet-stream"

    run(tmp_path, scenario)


def test_blob_with_wrong_commitment_is_rejected(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, store: BlobStore) -> None:
        answer = await client.put(f"/blob/{COMMITMENT}", content=b"something else")
        assert answer.status_code == 422
        assert hashlib.sha3_256(b"something else").hexdigest() in answer.json()["error"]
        assert (await client.put("/blob/ABC", content=BLOB)).status_code == 422
        assert store.log.count == 0

    run(tmp_path, scenario)


def test_too_large_blob_is_rejected(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        assert (await put(client, bytes(2 * 1024 * 1024))).status_code == 200
        assert (await put(client, bytes(2 * 1024 * 1024 + 1))).status_code == 413

    run(tmp_path, scenario)


def test_missing_and_damaged_blobs_have_status_codes(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, store: BlobStore) -> None:
        assert (await client.get(f"/blob/{COMMITMENT}")).status_code == 404
        await put(client, BLOB)
        entry = store.log.found(COMMITMENT)
        assert entry is not None
        with store.log.path.open("r+b") as file:
            file.seek(entry.offset)
            file.write(b"H")
        answer = await client.get(f"/blob/{COMMITMENT}")
        assert (answer.status_code, answer.json()["code"]) == (502, "DA_BLOB_DAMAGED")

    run(tmp_path, scenario)


def test_listing_continues_from_height(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        for number in range(5):
            await put(client, b"blob %d" % number)
        first = (await client.get("/blobs?limit=3")).json()
        assert ([line["height"] for line in first["blobs"]], first["next"], first["is_end"]) == ([1, 2, 3], 3, False)
        rest = (await client.get("/blobs?from=3")).json()
        assert ([line["height"] for line in rest["blobs"]], rest["next"], rest["is_end"]) == ([4, 5], 5, True)
        assert (await client.get("/blobs?from=x")).status_code == 422

    run(tmp_path, scenario)


def test_simultaneous_blobs_share_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    syncs: list[int] = []
    real = os.fsync

    def count(descriptor: int) -> None:
        syncs.append(descriptor)
        real(descriptor)

    async def scenario(client: httpx.AsyncClient, store: BlobStore) -> None:
        syncs.clear()
        monkeypatch.setattr(os, "fsync", count)
        answers = await asyncio.gather(*(put(client, b"blob %d" % number) for number in range(20)))
        assert {answer.status_code for answer in answers} == {200}
        assert store.log.count == 20
        assert len(syncs) < 10

    run(tmp_path, scenario)


def test_validator_signs_for_requesting_cluster(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        answer = (await put(client, BLOB, weft_cluster=CLUSTER.hex())).json()
        assert answer["validator_id"] == "v1"
        statement = validator_statement(CLUSTER, COMMITMENT, "v1")
        verify(PublicKey(KEY.public), Domain.VALIDATOR, statement, bytes.fromhex(answer["signature_hex"]))
        again = (await put(client, BLOB, weft_cluster=CLUSTER.hex())).json()
        assert again == answer, "the height or the signature changed"

    run(tmp_path, scenario, key=KEY)


def test_validator_requires_cluster_key(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, store: BlobStore) -> None:
        assert (await put(client, BLOB)).status_code == 422
        assert (await put(client, BLOB, weft_cluster="ab")).status_code == 422
        assert store.log.count == 0

    run(tmp_path, scenario, key=KEY)


@pytest.mark.parametrize("height", ["-1", "x", str(2**60)])
def test_height_cannot_jump_far_ahead(tmp_path: Path, height: str) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        assert (await put(client, BLOB, weft_height=height)).status_code == 422
        assert (await put(client, BLOB, weft_height="7")).json()["height"] == 7

    run(tmp_path, scenario)


def test_only_health_works_without_token(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        wrong = {"authorization": "Bearer wrong"}
        assert (await client.get("/blobs", headers=wrong)).status_code == 401
        assert (await client.put(f"/blob/{COMMITMENT}", content=BLOB, headers=wrong)).status_code == 401
        assert (await client.get(f"/blob/{COMMITMENT}", headers=wrong)).status_code == 401
        assert (await client.head("/health", headers=wrong)).status_code == 200

    run(tmp_path, scenario)


def test_metrics_are_prometheus_text(tmp_path: Path) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        await put(client, BLOB)
        assert "\nweft_witness_blobs 1.0\n" in (await client.get("/metrics")).text

    run(tmp_path, scenario)


def test_health_reports_validator_and_disk_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(client: httpx.AsyncClient, _: BlobStore) -> None:
        health: dict[str, Any] = (await client.get("/health")).json()
        assert (health["status"], health["validator_id"], health["public_key"]) == ("healthy", "v1", KEY.public.hex())

        def refuse(_: int) -> None:
            raise OSError(5, "Input/output error")

        monkeypatch.setattr(os, "fsync", refuse)
        answer = await put(client, BLOB, weft_cluster=CLUSTER.hex())
        monkeypatch.undo()
        assert (answer.status_code, answer.json()["code"]) == (504, "DA_OUTCOME_UNKNOWN")
        assert (await client.get("/health")).status_code == 503

    run(tmp_path, scenario, key=KEY)
