"""Finds the current Parquet files of a table with a transaction log, whose folder also keeps outdated ones.

The log of Spark's streaming sink is replayed. Those of Iceberg and Hudi need Avro, so such a table is accepted only if
all of its files are current. `delta` reads Delta Lake tables.
"""

import json
import posixpath
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import unquote

from weft.client.formats.location import Files, Location

DELTA_LOG: Final = "_delta_log"
_ICEBERG_METADATA: Final = re.compile(r"metadata/v?(?P<version>\d+)(-[^/]*|\.gz)?\.metadata\.json")
_LOG: Final = re.compile(
    rf"(?P<root>(.*?/)??)((?P<kind>_delta_log|\.hoodie|_spark_metadata)/.*|{_ICEBERG_METADATA.pattern})"
)
_SPARK_BATCH: Final = re.compile(r"_spark_metadata/(?P<version>\d+)(?P<is_compact>\.compact)?")
_HUDI_PART: Final = re.compile(r"(?P<group>.*)_[\d-]+_(?P<instant>\d+)\.parquet")
_HUDI_INSTANT: Final = re.compile(r"\.hoodie/(timeline/)?(?P<instant>\d+)(_\d+)?\.(?P<action>.*)")
_HUDI_UPDATES: Final = re.compile(r"(?!\.hoodie/)(.*/)?\.[^/]*\.log\.\d+[^/]*")
_UNREADABLE: Final = (LookupError, TypeError, AttributeError, OverflowError, RecursionError, json.JSONDecodeError)


class _UnsupportedError(Exception):
    """Its message continues "the table ..."."""


def current_parts(files: Files, parts: Files) -> Files:
    """Those of `parts` that no log among `files` excludes. Raises ValueError if a log cannot be applied."""
    logs = {(found["root"], found["kind"]) for found in map(_LOG.fullmatch, files) if found}
    for root, kind in sorted(logs, key=str):
        title, choose = _READERS[kind]
        # Hudi keeps an index in a table of its own.
        if not (own := _below(root, parts)) and root:
            continue
        try:
            if not (current := choose(_below(root, files), own)):
                raise _UnsupportedError("has no current files")
            if missing := current - own.keys():
                raise _UnsupportedError(f"needs {min(missing)}, which is not in its folder")
        except (_UnsupportedError, *_UNREADABLE) as error:
            cause = error if isinstance(error, _UnsupportedError) else "has a log that cannot be read"
            raise ValueError(
                f"the {title} table {f'in {root} ' if root else ''}{cause}; read it with its own library, and pass it "
                "to share()"
            ) from error
        outdated = {root + name for name in own.keys() - current}
        parts = {name: file for name, file in parts.items() if name not in outdated}
    return parts


def is_delta_table(files: Files) -> bool:
    """Whether these are the files of a Delta Lake table."""
    return any(name.startswith(f"{DELTA_LOG}/") for name in files)


def enclosing_table(folder: Location, files: Files) -> str | None:
    """The kind of table with a log of which a folder is a partition, or the folder of data files."""
    if any(found and not found["root"] for found in map(_LOG.fullmatch, files)):
        return None
    if any(name.startswith(".hoodie_partition_metadata") for name in files):
        return "Hudi"
    root = folder.resolved()
    is_partition = "=" in root.name
    while "=" in root.name:
        root = root.parent
    # A reader of a bucket may have access only to its partition.
    with suppress(PermissionError):
        for kind, (title, _) in _READERS.items():
            if is_partition and kind is not None and root.child(kind).exists():
                return title
        if root.name == "data" and (metadata := root.parent.child("metadata")).exists() and metadata.is_folder():
            return "Iceberg" if any(_LOG.fullmatch(f"metadata/{name}") for name in metadata.files()) else None
    return None


def _delta_parts(_files: Files, _parts: Files) -> set[str]:
    raise ValueError("it has a Delta Lake table in a subfolder; load that table by its own path")


def _spark_parts(files: Files, parts: Files) -> set[str]:
    batches = sorted(filter(None, map(_SPARK_BATCH.fullmatch, files)), key=lambda found: int(found["version"]))
    start = max((index for index, found in enumerate(batches) if found["is_compact"]), default=0)
    # The first line is the format's version. Paths are absolute, and the table may have moved, but names are unique.
    lines = (line for found in batches[start:] for line in files[found[0]].read_metadata().splitlines()[1:])
    names = {unquote(posixpath.basename(json.loads(line)["path"])) for line in lines}
    paths = {posixpath.basename(name): name for name in parts}
    return {paths.get(name, name) for name in names}


def _iceberg_parts(files: Files, parts: Files) -> set[str]:
    newest = max(filter(None, map(_ICEBERG_METADATA.fullmatch, files)), key=lambda found: int(found["version"]))[0]
    table = json.loads(files[newest].read_metadata(is_gzipped=newest.endswith(".gz.metadata.json")))
    summaries = {one["snapshot-id"]: one["summary"] for one in table.get("snapshots", [])}
    summary = summaries.get(table.get("current-snapshot-id"), {})
    if int(summary.get("total-data-files", 0)) != len(parts) or int(summary.get("total-delete-files", 0)):
        raise _UnsupportedError("has deleted rows, or files that are not those of its current snapshot")
    columns = {one["schema-id"]: {(f["id"], f["name"]) for f in one["fields"]} for one in table.get("schemas", [])}
    if any(earlier - columns[table["current-schema-id"]] for earlier in columns.values()):
        raise _UnsupportedError("has renamed or dropped columns")
    return set(parts)


def _hudi_parts(files: Files, parts: Files) -> set[str]:
    found = list(filter(None, map(_HUDI_PART.fullmatch, parts)))
    if len({one["group"] for one in found}) < len(found) or any(map(_HUDI_UPDATES.fullmatch, files)):
        raise _UnsupportedError("has updated or deleted rows")
    instants = list(filter(None, map(_HUDI_INSTANT.fullmatch, files)))
    completed = [one for one in instants if not one["action"].endswith(("inflight", "requested"))]
    pending = {one["instant"] for one in instants} - {one["instant"] for one in completed}
    if any(one["instant"] in pending for one in found):
        raise _UnsupportedError("has uncommitted files")
    for commit in (one for one in completed if one["action"] == "replacecommit"):
        # It names the file groups that it writes and those that it replaces, in JSON or in Avro.
        content = files[commit[0]].read_metadata()
        earlier = (one for one in found if one["instant"] < commit["instant"])
        if any(posixpath.basename(one["group"]).encode() in content for one in earlier):
            raise _UnsupportedError("has replaced files")
    return set(parts)


def _below(root: str, files: Files) -> Files:
    return {name.removeprefix(root): file for name, file in files.items() if name.startswith(root)}


_READERS: Final[Mapping[str | None, tuple[str, Callable[[Files, Files], set[str]]]]] = {
    DELTA_LOG: ("Delta Lake", _delta_parts),
    "_spark_metadata": ("Spark", _spark_parts),
    ".hoodie": ("Hudi", _hudi_parts),
    None: ("Iceberg", _iceberg_parts),
}
