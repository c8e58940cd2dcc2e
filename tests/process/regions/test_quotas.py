"""What each call of the client, and `weft quota`, make of a quota."""

import json
import logging

import numpy as np
import pytest

from tests.process.conftest import MIB, content_of
from weft.api.client.own_actor import own_user
from weft.errors import QuotaExceeded
from weft.jobs.planning import within_quota
from weft.jobs.sizes import Sizes

pytestmark = pytest.mark.process


@pytest.fixture
def limit(pool):
    yield lambda size: pool.command("quota", "set", own_user(), size)
    pool.command("quota", "remove", own_user())
    pool.command("quota", "remove", "--default")


def test_every_call_fails_with_the_quota_and_leaves_nothing(pool, limit, tmp_path):
    cluster, large = pool.cluster, np.ones(8 * MIB, "u1")
    np.save(tmp_path / "large.npy", large)
    rows = cluster.array("rows", (0, MIB), "u1", replicas=1)
    rows.append(np.ones((3, MIB), "u1"))
    cluster.share("value", large[: 3 * MIB], replicas=1)
    limit("10MiB")
    for call in (
        lambda: cluster.array("new", large.shape, "u1"),
        lambda: cluster.array("new", data=large),
        lambda: cluster.share("value", large),
        lambda: cluster.load(tmp_path / "large.npy"),
        lambda: cluster.region("new", size=8 * MIB),
        lambda: cluster.array("rows", replicas=2),
        lambda: rows.append(large.reshape(8, MIB)),
    ):
        with pytest.raises(QuotaExceeded, match=r"10.0 MiB and holds 8.0 MiB.* rows \(4.0 MiB\), value \(4.0 MiB\)"):
            call()
    assert (len(cluster.regions()), len(rows), len(cluster.shared("value"))) == (2, 3, 3 * MIB)
    rows.append(np.ones((2, MIB), "u1"))
    assert rows[...].sum() == 5 * MIB


@pytest.mark.usefixtures("without_tier")
def test_private_changes_use_the_quota_and_then_stay_local(pool, limit, caplog):
    region = pool.filled("data", content_of(32 * MIB))
    limit(str((32 * region.info.replicas + 16) * MIB))
    with caplog.at_level(logging.WARNING), region.attach("private", local="8MiB") as memory:
        memory.numpy()[:] = 7
        assert memory.numpy().min() == 7
    assert "modified pages stay in local memory" in caplog.text
    assert f"private/{memory.attachment_id} (8.0 MiB)" in caplog.text


def test_default_swap_area_fits_the_quota(pool, limit, monkeypatch):
    monkeypatch.setenv("WEFT_SECRET", pool.secret)
    sizes = Sizes(local_bytes=16 * MIB, remote_bytes=64 * MIB, replicas=2)
    assert within_quota(pool.url, sizes) == sizes
    limit("43MiB")
    assert within_quota(pool.url, sizes).remote_bytes == 20 * MIB


def test_commands_set_list_and_remove(pool, limit):
    user = own_user()
    pool.cluster.region("x", size=4 * MIB, replicas=2)
    assert "over the quota by 2.0 MiB" in limit("6MiB").stderr
    assert pool.command("quota", "set", "--default", "1GiB").stderr == ""
    assert "over the quota by 2.0 MiB" in pool.command("quota", "list").stdout
    assert "default quota of 1.0 GiB" in pool.command("quota", "remove", user).stdout
    assert json.loads(pool.command("quota", "list", "--json").stdout) == {
        "default_bytes": 1 << 30,
        "users": [
            {"user": user, "quota_bytes": 1 << 30, "has_own_quota": False, "held_bytes": 8 * MIB, "pending_bytes": 0}
        ],
    }
    assert "without a host" in pool.command("quota", "set", f"{user}@laptop", "1GiB").stderr
    assert pool.command("quota", "remove", f"{user}@laptop").exit_code == 0
    for wrong in (["set", "1GiB"], ["set", "--default", "ada", "1GiB"], ["remove"]):
        assert pool.command("quota", *wrong).exit_code == 2
