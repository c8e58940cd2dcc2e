"""Storage nodes for tests: they report the objects they hold, and record what the coordinator asks of them."""

from typing import Any

from tests.api_client import ApiClient, FakeLender
from weft.ledger.core.silent_nodes import NODE_LOST_MS

ONE, OTHER = "1" * 64, "2" * 64
FREE_BYTES = 1 << 40


class StoreNode(FakeLender):
    """A storage node without real files: it reports what it holds, and records its tasks."""

    def __init__(self, client: ApiClient, node_id: str, held: tuple[str, ...] = ()) -> None:
        super().__init__(client, node_id, lend_stripes=0)
        self.held = dict.fromkeys(held)
        self.findings: list[dict[str, Any]] = []
        self.inventory = 0
        self.reported_inventory = 0
        self.plan = 0
        self.target: dict[str, Any] = {}

    def heartbeat_body(self, wait_ms: int = 0) -> dict[str, Any]:
        body = super().heartbeat_body(wait_ms)
        findings = list(self.findings)
        if self.inventory != self.reported_inventory:
            findings += [{"hash": one, "state": "held"} for one in self.held]
        body["observations"]["store"] = {
            "plan": self.plan,
            "used_bytes": 0,
            "free_bytes": FREE_BYTES,
            "inventory": self.inventory,
            "complete": self.inventory != 0,
            "findings": findings,
        }
        return body

    async def send_heartbeat(self, wait_ms: int = 0) -> Any:
        inventory = self.inventory
        reply = await super().send_heartbeat(wait_ms)
        self.target = reply["store"]
        self.findings, self.reported_inventory = [], inventory
        self.inventory, self.plan = self.target["inventory"], self.target["plan"]
        return reply

    def find(self, object_hash: str, state: str, **more: Any) -> None:
        """Change the state of an object, and report it with the next heartbeat."""
        self.findings.append({"hash": object_hash, "state": state, **more})
        if state == "held":
            self.held[object_hash] = None
        else:
            self.held.pop(object_hash, None)

    async def ready(self) -> None:
        """Join, and report all held objects."""
        await self.join()
        await self.send_heartbeat()
        await self.send_heartbeat()

    def copies(self) -> list[str]:
        return [copy["hash"] for copy in self.target["copies"]]


async def cluster(client: ApiClient, *names: str, held: tuple[str, ...] = ()) -> list[StoreNode]:
    await client.ok("POST", "/cluster", {"name": "c"})
    nodes = [StoreNode(client, name, held) for name in names]
    for one in nodes:
        await one.ready()
    return nodes


async def register(client: ApiClient, object_hash: str = ONE, **more: Any) -> None:
    await client.ok("POST", "/object/register", {"hash": object_hash, "size": 1_048_576, **more})


async def replicas(client: ApiClient, object_hash: str = ONE) -> list[str]:
    return list((await client.ok("GET", f"/object/{object_hash}"))["replicas"])


async def lose_other_nodes(client: ApiClient, *living: FakeLender) -> None:
    """Let so much time pass that every node is lost, except these, which send heartbeats."""
    for _ in range(3):
        await client.advance_time(NODE_LOST_MS // 2)
        for one in living:
            await one.send_heartbeat()
    await client.coordinator.sweep.run()


async def heartbeat_rounds(client: ApiClient, *nodes: StoreNode, count: int = 6) -> None:
    """Have every node send `count` heartbeats, and carry out at once what each answer asks for."""
    for _ in range(count):
        for one in nodes:
            await one.send_heartbeat()
            for copy in one.target["copies"]:
                one.find(copy["hash"], "held")
            for dropped in one.target["drops"]:
                one.find(dropped, "dropped")
            for checked in one.target["checks"]:
                one.find(checked, "held" if checked in one.held else "missing")


async def stored(client: ApiClient, *nodes: StoreNode, object_hash: str = ONE) -> None:
    """Register an object that all these nodes hold."""
    await register(client, object_hash, rf=len(nodes))
    for node in nodes:
        node.find(object_hash, "held")
        await node.send_heartbeat()


async def nodes_with_pending_copy(client: ApiClient) -> list[StoreNode]:
    """Return two nodes: the first holds an object, and the second was just asked to copy it."""
    nodes = await cluster(client, "a", "b")
    await register(client, rf=2)
    nodes[0].find(ONE, "held")
    await nodes[0].send_heartbeat()
    await nodes[1].send_heartbeat()
    assert nodes[1].copies() == [ONE]
    return nodes
