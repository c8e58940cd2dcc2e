"""The routes for quotas, and the overview's rows of users."""

import pytest

from weft.api.caches import CacheSummary
from weft.coordinator.handlers.overview_users import UserRows
from weft.model.cache import CacheCounts
from weft.model.stripes import STRIPE_BYTES

pytestmark = pytest.mark.usefixtures("lender")


async def test_list_and_overview_agree_and_have_users_without_data(client):
    for user, stripes in [("*", 3), ("LAB\\bob", 9)]:
        await client.ok("POST", "/quotas", {"user": user, "size_bytes": stripes * STRIPE_BYTES})
    await client.ok("POST", "/regions", {"name": "x", "size_bytes": STRIPE_BYTES + 1}, weft_actor="ada@one")
    refused = await client("POST", "/regions", {"name": "y", "size_bytes": 2 * STRIPE_BYTES}, weft_actor="ada@two")
    assert (refused.status_code, refused.json()["code"]) == (409, "QUOTA_EXCEEDED")
    for path in ("/quotas", "/overview"):
        users = (await client.ok("GET", path))["users"]
        assert {one["user"]: (one["held_bytes"], one["quota_bytes"]) for one in users} == {
            "ada": (2 * STRIPE_BYTES, 3 * STRIPE_BYTES),
            "LAB\\bob": (0, 9 * STRIPE_BYTES),
        }
    (ada,) = (await client.ok("DELETE", "/quotas/LAB%5Cbob"))["users"]
    assert (ada["has_own_quota"], ada["pending_bytes"]) == (False, 2 * STRIPE_BYTES)
    assert (await client("DELETE", "/quotas/ada")).json()["code"] == "QUOTA_NOT_FOUND"
    assert "write `_`" in (await client("POST", "/quotas", {"user": "josé", "size_bytes": 1})).json()["error"]


async def test_cache_is_shown_for_its_creator_and_not_counted(client):
    await client.ok("POST", "/quotas", {"user": "*", "size_bytes": 0})
    await client.ok("POST", "/caches", {"name": "kv"}, weft_actor="ada@one")
    await client.ok("POST", "/caches/kv/clear", weft_actor="bob@one")
    caches = [CacheSummary(name="kv", size_bytes=None, counts=CacheCounts(used_bytes=7))]
    (row,) = UserRows().describe(client.coordinator.writer.state, caches)
    assert (row.user, row.held_bytes, row.quota_bytes, row.cache_bytes) == ("ada", 0, 0, 7)
