"""The table in docs/reference/limits.md states the limits that the code has. A new row needs a line in `LIMITS`."""

import re
from pathlib import Path
from pkgutil import resolve_name

ROOT = Path(__file__).parents[2]
LIMITS = {
    "HTTP request line and headers": "weft.serve.connection:HEAD_BYTES_MAX",
    "HTTP body": "weft.api.route:BODY_BYTES_MAX",
    "Path and query": "weft.coordinator_client.call:TARGET_BYTES_MAX",
    "Server URL": "weft.config.addresses:URL_LENGTH_MAX",
    "Nodes in a Slurm host list": "weft.cli.job.allocation:NODES_MAX",
    "`machine.json`": "weft.config.machine:SETTINGS_BYTES_MAX",
    "Secret, token": "weft.config.secret_files:FILE_BYTES_MAX",
    "Such a file": "rust/sys/src/secret_files.rs:FILE_BYTES_MAX",
    "Chain file": "weft.config.chain:CHAIN_BYTES_MAX",
    "Receipt file": "weft.cli.receipt:RECEIPT_BYTES_MAX",
    "Handoff file |": "weft.engine_files:FILE_BYTES_MAX",
    "Handoff files": "weft.engine_files:FILES_MAX",
    "Running engines": "weft.model.engine_pool:POOLS_MAX",
    "Header of a `.npy`": "weft.client.formats.npy:HEADER_BYTES_MAX",
    "Header of a safetensors": "weft.client.formats.safetensors:HEADER_BYTES_MAX",
    "Axes": "weft.client.formats.location:AXES_MAX",
    "Model index": "weft.client.formats.location:METADATA_BYTES_MAX",
    "Elements": "weft.client.sharing.element_count:ELEMENTS_MAX",
    "Error message": "weft.model.shortening:MESSAGE_LENGTH_MAX",
}
"""How each row begins, and its constant: `MODULE:NAME`, or `FILE.rs:NAME`."""
_SIZES = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}


def constant(place: str) -> float:
    """A constant's value. In Rust, it must be arithmetic on literals, or `Duration::from_secs` of that."""
    file, _, name = place.partition(":")
    if not file.endswith(".rs"):
        return resolve_name(place)
    [expression] = re.findall(
        rf"const {name}: [\w:]+ = (?:Duration::from_secs)?([\d_ <*+()]+);", (ROOT / file).read_text()
    )
    return eval(expression)


def stated(limit: str, place: str) -> float:
    """The first number of a cell, such as `64 KiB` or `5 s`, in the unit that the constant's name has."""
    number, unit = re.match(r"([\d,]+) ?(\w*)", limit).groups()
    return int(number.replace(",", "")) * (1_000 if unit == "s" and "_MS" in place else _SIZES.get(unit, 1))


def test_table_states_the_limits_of_the_code() -> None:
    rows = re.findall(r"^\| (.*)", (ROOT / "docs/reference/limits.md").read_text(), re.MULTILINE)[1:]
    assert len(rows) == len(LIMITS), "each row has one line in LIMITS"
    for beginning, place in LIMITS.items():
        [row] = [row for row in rows if row.startswith(beginning)]
        assert stated(row.split(" | ")[1], place) == constant(place), row
