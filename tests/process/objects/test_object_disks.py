"""Objects on disks that are full or read-only: new ones are refused with the reason, stored ones are still served."""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.agent.incoming import leftovers_in
from tests.process.disks import MIB, mount, small_disk
from tests.process.object_cluster import ObjectCluster, object_cluster
from weft.agent.objects.store import STORE_SPARE_BYTES
from weft.model.errors import ObjectNotStored

pytestmark = pytest.mark.process


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A file system slightly larger than the space that a store leaves free."""
    with small_disk(tmp_path / "disk", STORE_SPARE_BYTES + 16 * MIB) as made:
        yield made


def targets(cluster: ObjectCluster, object_hash: str) -> list[str]:
    """Return the nodes that an object would be put on now."""
    return cluster.cluster.ask(cluster.cluster.coordinator.object_targets(object_hash)).targets


def test_read_only_disk_rejects_puts_and_serves_reads(disk: Path) -> None:
    with object_cluster() as cluster:
        cluster.start("a", objects=disk / "store")
        kept = cluster.cluster.put(b"kept", replicas=1)
        mount("-o", "remount,ro", str(disk))

        with pytest.raises(ObjectNotStored) as refused:
            cluster.cluster.put(b"not kept", replicas=1)

        assert any(why in str(refused.value) for why in ("Read-only file system", "it has 0 bytes free"))
        assert cluster.cluster.get(kept) == b"kept"
        short = sha256(b"not kept").hexdigest()
        wait_until(lambda: targets(cluster, short) == [])
        mount("-o", "remount,rw", str(disk))
        wait_until(lambda: targets(cluster, short) == ["a"])
        later = cluster.cluster.put(b"not kept", replicas=1)
        assert cluster.cluster.get(later) == b"not kept"


def test_full_disk_is_no_target_and_serves_reads(disk: Path) -> None:
    with object_cluster() as cluster:
        cluster.start("a", objects=disk / "store")
        kept = cluster.cluster.put(b"kept", replicas=1)
        filler = disk / "other"
        with filler.open("wb") as file:
            file.write(bytes(17 * MIB))

        with pytest.raises(ObjectNotStored):
            cluster.cluster.put(bytes(MIB), replicas=1)

        assert cluster.cluster.get(kept) == b"kept"
        assert leftovers_in(disk / "store") == []
        filler.unlink()
        (short,) = [one.hash for one in cluster.cluster.ask(cluster.cluster.coordinator.objects(absent=True)).objects]
        wait_until(lambda: targets(cluster, short) == ["a"])
        assert cluster.cluster.get(cluster.cluster.put(bytes(MIB), replicas=1)) == bytes(MIB)
