"""The table in docs/reference/limits.md states the limits that the code has. A new row needs a line in `LIMITS`."""

import re
from pathlib import Path
from pkgutil import resolve_name

ROOT = Path(__file__).parents[2]
LIMITS = {
    "HTTP request line and headers": "weft.api.server.connection:HEAD_BYTES_MAX",
    "HTTP body": "weft.api.route:BODY_BYTES_MAX",
    "A node's heartbeat": "weft.api.heartbeat:HEARTBEAT_BYTES_MAX",
    "HTTP headers of a request": "weft.api.server.connection:HEADERS_MAX",
    "Time for a request's head": "weft.model.constants:REQUEST_MS_MAX",
    "Time in which a client reads none of its": "weft.api.server.connection:WATCH_SEND_MS_MAX",
    "Pipelined requests of a connection": "weft.api.server.connection:PIPELINED_MAX",
    "Concurrent HTTP requests": "weft.api.server.app:REQUESTS_MAX",
    "Total of the concurrent HTTP requests ab": "weft.api.server.app:REQUEST_BYTES_MAX",
    "Total of the unfinished HTTP requests an": "weft.api.server.held_bytes:HELD_BYTES_MAX",
    "HTTP connections": "weft.api.server.connection:CONNECTIONS_MAX",
    "Memory of a coordinator's machine or cgr": "weft.api.server.server:MEMORY_PER_CONNECTION",
    "Payload of a frame": "rust/wire/src/lib.rs:PAYLOAD_BYTES_MAX",
    "Ranges of a frame": "rust/wire/src/lib.rs:RANGES_MAX",
    "Message between peers": "rust/wire/src/lib.rs:MESSAGE_BYTES_MAX",
    "Time for a frame or its response": "rust/transport/src/lender/serving/deadlines.rs:FRAME_DEADLINE",
    "Total of a lender's unfinished messages": "rust/transport/src/lender/serving/buffer_budget.rs:BUFFERED_BYTES_MAX",
    "Received messages that a program has not": "rust/transport/src/lender/serving/inbox.rs:MESSAGES_MAX",
    "Total size of those": "rust/transport/src/lender/serving/inbox.rs:BYTES_MAX",
    "Connections of a lender or an endpoint": "rust/transport/src/lender/serving/server_config.rs:CONNECTIONS_MAX",
    "Memory of its machine": "rust/transport/src/lender/serving/server_config.rs:MEMORY_PER_CONNECTION",
    "Connections of each of its threads that": "rust/transport/src/lender/serving/event_loop.rs:UNPROVED_MAX",
    "Open grants of a connection": "rust/transport/src/lender/serving/requests.rs:HANDLES_MAX",
    "Extents of a lender": "rust/transport/src/lender/store.rs:EXTENTS_MAX",
    "Path and query": "weft.api.client.call:TARGET_BYTES_MAX",
    "Server URL": "weft.model.constants:URL_LENGTH_MAX",
    "Nodes in a Slurm host list": "weft.jobs.slurm.allocation:NODES_MAX",
    "`machine.json`": "weft.config.machine:SETTINGS_BYTES_MAX",
    "Secret, token": "weft.config.secret_files:FILE_BYTES_MAX",
    "Such a file": "rust/sys/src/secret_files.rs:FILE_BYTES_MAX",
    "Chain file": "weft.config.chain:CHAIN_BYTES_MAX",
    "Receipt file": "weft.cli.receipt:RECEIPT_BYTES_MAX",
    "Handoff file |": "weft.runtime.engines.handoff_files:FILE_BYTES_MAX",
    "Handoff files": "weft.runtime.engines.handoff_files:FILES_MAX",
    "Running engines": "weft.model.engine_pool:POOLS_MAX",
    "Header of a `.npy`": "weft.client.formats.npy:HEADER_BYTES_MAX",
    "Header of a safetensors": "weft.client.formats.safetensors:HEADER_BYTES_MAX",
    "Axes": "weft.client.formats.location:AXES_MAX",
    "Extents of an array": "weft.ledger.core.array_memory:_EXTENTS_MAX",
    "Ranges of [lost rows]": "weft.model.array_rows:LOST_RANGES_MAX",
    "[Attributes]": "weft.model.array_attributes:ATTRIBUTES_BYTES_MAX",
    "Attributes of all arrays": "weft.model.array_attributes:CLUSTER_ATTRIBUTES_BYTES_MAX",
    "Nesting of an attribute": "weft.model.array_attributes:ATTRIBUTE_NESTING_MAX",
    "Integer in an attribute": "weft.model.array_attributes:_DIGITS_MAX",
    "Model index": "weft.client.formats.location:METADATA_BYTES_MAX",
    "Elements": "weft.client.sharing.element_count:ELEMENTS_MAX",
    "Nesting of JSON": "weft.model.decoding:NESTING_MAX",
    "Error message": "weft.model.shortening:MESSAGE_LENGTH_MAX",
}
"""How each row begins, and its constant: `MODULE:NAME`, or `FILE.rs:NAME`."""
_SIZES = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}


def constant(location: str) -> float:
    """A constant's value. In Rust, it must be arithmetic on literals, or `Duration::from_secs` of that."""
    file, _, name = location.partition(":")
    if not file.endswith(".rs"):
        return resolve_name(location)
    [expression] = re.findall(
        rf"const {name}: [\w:]+ = (?:Duration::from_secs)?([\d_ <*+()]+);", (ROOT / file).read_text()
    )
    return eval(expression)


def stated(limit: str, location: str) -> float:
    """The first number of a cell, such as `64 KiB` or `5 s`, in the unit that the constant's name has."""
    number, unit = re.match(r"([\d,]+) ?(\w*)", limit).groups()
    return int(number.replace(",", "")) * (1_000 if unit == "s" and "_MS" in location else _SIZES.get(unit, 1))


def test_table_states_the_limits_of_the_code() -> None:
    rows = re.findall(r"^\| (.*)", (ROOT / "docs/reference/limits.md").read_text(), re.MULTILINE)[1:]
    assert len(rows) == len(LIMITS), "each row has one line in LIMITS"
    for beginning, location in LIMITS.items():
        [row] = [row for row in rows if row.startswith(beginning)]
        assert stated(row.split(" | ")[1], location) == constant(location), row
