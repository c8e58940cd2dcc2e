"""Access to regions: lenders check the cluster's secret and the grant, without asking the coordinator."""

import contextlib
import secrets
import time

import msgspec
import pytest

import weft
from tests.process.conftest import MIB, Pool, content_of
from weft.api.regions import AttachmentOpenedBody
from weft.client.regions.region_layout import bands_of
from weft.dataplane import RegionMemory
from weft.model.errors import PageUnavailable, WeftError
from weft.model.grant import grant_key, mint, verify

pytestmark = pytest.mark.process


def map_region(
    pool: Pool, opened: AttachmentOpenedBody, *, secret: str | None = None, grant: bytes | None = None
) -> RegionMemory:
    """Map a region without the client library."""
    return RegionMemory.map(
        region=opened.region.name,
        size_bytes=opened.region.size_bytes,
        mode=opened.mode,
        bands=bands_of(opened.region.layout),
        peers=[(node_id, one.tcp_addr, one.tcp_port) for node_id, one in opened.endpoints.items()],
        grant=opened.grant if grant is None else grant,
        cluster_id=bytes.fromhex(pool.cluster.describe().cluster_id),
        secret=(pool.secret if secret is None else secret).encode(),
        holder="tests",
        incarnation=secrets.randbits(63) + 1,
        fault_timeout_ms=2000,
    )


def read_failure(memory: RegionMemory) -> str:
    """Return why reading the first page fails."""
    with memory, pytest.raises(PageUnavailable) as refused:
        memory.read(0, 1)
    return str(refused.value.reason)


@pytest.fixture
def opened(pool: Pool) -> AttachmentOpenedBody:
    """A read attachment of a sealed region, opened at the coordinator and not mapped yet."""
    pool.filled("sealed", content_of(4 * MIB))
    return pool.cluster.ask(pool.cluster.coordinator.attach("sealed", "read", "tests"))


def test_grant_opens_its_region(pool: Pool, opened: AttachmentOpenedBody) -> None:
    with map_region(pool, opened) as memory:
        assert memory.read(0, 16) == content_of(16)


def test_wrong_secret_is_refused(pool: Pool, opened: AttachmentOpenedBody) -> None:
    assert read_failure(map_region(pool, opened, secret="another secret")).startswith("wrong_secret")


def test_modified_grant_is_refused(pool: Pool, opened: AttachmentOpenedBody) -> None:
    changed = bytearray(opened.grant)
    changed[5] |= 2  # The right to write.

    assert read_failure(map_region(pool, opened, grant=bytes(changed))).startswith("grant_forged")


def test_expired_grant_is_refused(pool: Pool, opened: AttachmentOpenedBody) -> None:
    key = grant_key(pool.secret.encode())
    now_ms = time.time_ns() // 1_000_000
    late = mint(msgspec.structs.replace(verify(opened.grant, key, now_ms), expires_at_ms=now_ms - 1000), key)

    reason = read_failure(map_region(pool, opened, grant=late))
    assert reason.startswith("grant_expired")
    assert "by the clock of a, " in reason


def test_grant_opens_no_other_region(pool: Pool, opened: AttachmentOpenedBody) -> None:
    pool.filled("other", content_of(4 * MIB, "other"))
    other = pool.cluster.ask(pool.cluster.coordinator.attach("other", "read", "tests"))

    # Lenders look extents up by the region in the grant, so either that region's bytes come or nothing.
    with map_region(pool, opened, grant=other.grant) as memory, contextlib.suppress(PageUnavailable):
        assert memory.read(0, 16) == content_of(16, "other")


def test_attach_without_secret_names_the_variable(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, tmp_path: "object"
) -> None:
    monkeypatch.delenv("WEFT_SECRET", raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))
    pool.filled("sealed", content_of(4 * MIB))

    with weft.connect(pool.url) as cluster, pytest.raises(WeftError, match="WEFT_SECRET"):
        cluster.region("sealed").attach("read")
