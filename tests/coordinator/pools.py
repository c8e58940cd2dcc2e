"""Shared by the tests of jobs on engine pools: register nodes, report their pools, and request placements."""

from typing import Any

from tests.api_client import ApiClient


async def register(client: ApiClient, node_id: str, *pools: str) -> None:
    body = {
        "node_id": node_id,
        "machine_id": f"machine-{node_id}",
        "address": f"http://10.0.0.1:9200/{node_id}",
        "pools": list(pools or ["pool-0"]),
    }
    await client.ok("POST", "/v2/nodes/register", body)


async def heartbeat(client: ApiClient, node_id: str, **fields: Any) -> None:
    pool = {
        "pool_id": "pool-0",
        "ready": True,
        "slots_free": 4,
        "slots_total": 4,
        "vram_free_bytes": 1000,
        "models_available": ["m"],
        **fields,
    }
    await client.ok("POST", f"/v2/nodes/{node_id}/heartbeat", {"timestamp": "2025-09-30T22:00:00Z", "pools": [pool]})


async def join(client: ApiClient, *node_ids: str, **fields: Any) -> None:
    for node_id in node_ids:
        await register(client, node_id)
        await heartbeat(client, node_id, **fields)


async def place(client: ApiClient, **needs: Any) -> dict[str, Any]:
    return dict(await client.ok("POST", "/v2/placements", needs))


async def refusal(client: ApiClient, **needs: Any) -> tuple[int, str]:
    """Return the status and the code with which a placement is refused."""
    answer = await client("POST", "/v2/placements", needs)
    assert set(answer.json()) == {"success", "message", "node_id", "code"}
    return answer.status_code, answer.json()["code"]
