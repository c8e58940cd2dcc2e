"""The docstrings of the methods that `Client` and `AsyncClient` get from the route table."""

from typing import Final

from weft.api.route import Route

_FOUND: Final = '>>> created = client.found_cluster(name="lab")\n'
_NODE: Final = 'client.register_node(node_id=0, hostname="ada", ip_address="10.0.0.3", cpu_count=8, memory_mb=16384)'
_ENDPOINT: Final = 'client.register_endpoint(0, transport_type="tcp", tcp_addr="10.0.0.3", tcp_port=50051)'
_ENGINE: Final = (
    "This example needs a coordinator with `ORCHESTRATORD_CLOUD_PROFILE=true`.\n\n"
    '>>> node = client.register_pool_node(node_id="gpu-1", machine_id="ada", address="http://ada:9200", pools=["p"])\n'
    '>>> pool = {"pool_id": "p", "ready": True, "slots_free": 4, "slots_total": 4}\n'
    '>>> reply = client.heartbeat("gpu-1", pools=[pool])\n'
    ">>> job = client.place_job(lease_ms=60_000)\n"
)
_WORKLOAD: Final = "workload: 64 hexadecimal digits, or any other text, which is hashed."

_DETAILS: Final[dict[str, tuple[list[str], str]]] = {
    "found_cluster": (
        ["name: The cluster's name.", "nodes: Its first nodes, each a dict of the arguments of `register_node`."],
        ">>> client.found_cluster(name=\"lab\").status\n'created'",
    ),
    "register_node": (
        [
            "node_id: A number or a name.",
            "hostname: The machine's host name.",
            "ip_address: Its IP address.",
            "cpu_count: Its number of CPUs.",
            "memory_mb: Its memory in MiB.",
            "status: `joining`, `active`, `leaving` or `failed`.",
            "endpoint: A dict of the keyword arguments of `register_endpoint`.",
            "lend_bytes: How much of its memory the cluster may use.",
        ],
        f"{_FOUND}>>> {_NODE}.status\n'joined'",
    ),
    "register_endpoint": (
        [
            "node_id: The node's number or name.",
            "transport_type: `tcp` or `rdma`. Its fields are required, and those of the other are ignored.",
            "tcp_addr: The host name or IP address.",
            "tcp_port: The port.",
            "rdma_qpn: The queue pair number.",
            "rdma_lid: The port's local identifier.",
            "rdma_gid: The port's global identifier, as an IPv6 address or 32 hexadecimal digits.",
            "rdma_psn: The first packet sequence number.",
        ],
        f"{_FOUND}>>> joined = {_NODE}\n>>> {_ENDPOINT}.status\n'registered'",
    ),
    "show_endpoint": (
        ["node_id: The node's number or name."],
        f"{_FOUND}>>> joined = {_NODE}\n>>> registered = {_ENDPOINT}\n>>> client.show_endpoint(0).tcp_port\n50051",
    ),
    "list_endpoints": (
        ["since: The `version` of an earlier response, or 0 to begin.", "source: The `source` of that response."],
        f"{_FOUND}>>> client.list_endpoints().endpoints\n{{}}",
    ),
    "place_job": (
        [
            "model: A model that the engine must have.",
            "vram_bytes: How much free GPU memory the engine's pool must have.",
            "devices: The names or numbers of devices that the pool must run on.",
            "session: Jobs with the same session stay on one node while it has free slots.",
            'placement: The node on which the job must run, as in `{"node_id": "gpu-1"}`.',
            "strategy: `round-robin`, `least-loaded` or `random`. The default is the coordinator's.",
            "priority: `interactive` or `batch`. Among waiting jobs, interactive ones go first.",
            "wait_ms: How many milliseconds to wait for a free slot.",
            "lease_ms: Hold the slot this long, or until `end_job`. Otherwise it is held until the next heartbeat.",
        ],
        f"{_ENGINE}>>> job.node_id, job.pool_id\n('gpu-1', 'p')",
    ),
    "end_job": (
        ["placement_id: The `placement_id` of the reply from `place_job`."],
        f"{_ENGINE}>>> client.end_job(job.placement_id)",
    ),
    "request_receipt": (
        [_WORKLOAD, "rf: The number of nodes to assign."],
        '>>> len(client.request_receipt(workload="some work", rf=1).nodes)\n1',
    ),
    "show_receipt": (
        [_WORKLOAD, "wait_ms: How many milliseconds to wait for the committee's signature."],
        (
            '>>> requested = client.request_receipt(workload="some work", rf=1)\n'
            '>>> client.show_receipt("some work", wait_ms=30_000).number == requested.number\nTrue'
        ),
    ),
    "show_committee": ([], ">>> len(bytes.fromhex(client.show_committee().group_key))\n32"),
}
"""The arguments and an example of each operation that the guides use."""


def docstring_of(route: Route) -> str:
    """The route's summary and errors, with its arguments and an example if the guides use it."""
    arguments, example = _DETAILS.get(route.operation, ([], ""))
    if example:
        at_least = ["at_least: Wait until the coordinator has this position of the log."] * (route.method == "GET")
        arguments = [*arguments, *at_least, "timeout: Seconds for the request, including retries."]
    summaries = {error.__name__: (error.__doc__ or "").partition("\n")[0] for error in route.errors}
    errors = [f"{name}: {summary.partition(' Facts:')[0]}" for name, summary in summaries.items()]
    sections = ["\n    ".join(lines) for lines in (["Args:", *arguments], ["Raises:", *errors]) if len(lines) > 1]
    return "\n\n".join([f"{route.summary} ({route.method} {route.path})", *sections, example]).rstrip()
