"""Finds the current Parquet files of a table with a transaction log, whose folder also keeps outdated ones.

The logs of Delta Lake and of Spark's streaming sink are replayed. Those of Iceberg and Hudi need Avro, so such a table
is accepted only if all of its files are current.
"""

import gzip
import json
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import unquote

from weft.client.formats.location import Files, Location

_ICEBERG_METADATA: Final = re.compile(r"metadata/v?(?P<version>\d+)(-[^/]*|\.gz)?\.metadata\.json")
_LOG: Final = re.compile(
    rf"(?P<root>(.*?/)??)((?P<kind>_delta_log|\.hoodie|_spark_metadata)/.*|{_ICEBERG_METADATA.pattern})"
)
_DELTA_COMMIT: Final = re.compile(r"_delta_log/(?P<version>\d+)\.json")
_DELTA_CHECKPOINT: Final = re.compile(r"_delta_log/(?P<version>\d+)\.checkpoint(\.\d+\.(?P<count>\d+))?\.parquet")
_SPARK_BATCH: Final = re.compile(r"_spark_metadata/(?P<version>\d+)(?P<is_compact>\.compact)?")
_HUDI_PART: Final = re.compile(r"(?P<group>.*)_[\d-]+_(?P<instant>\d+)\.parquet")
_HUDI_INSTANT: Final = re.compile(r"\.hoodie/(timeline/)?(?P<instant>\d+)(_\d+)?\.(?P<action>.*)")
_HUDI_UPDATES: Final = re.compile(r"(?!\.hoodie/)(.*/)?\.[^/]*\.log\.\d+[^/]*")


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
        except (_UnsupportedError, LookupError, TypeError, AttributeError, json.JSONDecodeError) as error:
            cause = error if isinstance(error, _UnsupportedError) else "has a log that cannot be read"
            raise ValueError(
                f"the {title} table {f'in {root} ' if root else ''}{cause}; read it with its own library, and pass it "
                "to share()"
            ) from error
        outdated = {root + name for name in own.keys() - current}
        parts = {name: file for name, file in parts.items() if name not in outdated}
    return parts


def _delta_parts(files: Files, _: Files) -> set[str]:
    current: dict[str, Any] = {}
    settings = {}
    for actions in _delta_versions(files):
        # One version may remove a file, and add it again with another deletion vector.
        for removed in (action["remove"] for action in actions if action.get("remove")):
            current.pop(unquote(removed["path"]), None)
        for action in actions:
            if added := action.get("add"):
                current[unquote(added["path"])] = added.get("deletionVector")
            elif metadata := action.get("metaData"):
                settings = dict(metadata.get("configuration") or {})
    if any(vector and vector.get("cardinality") for vector in current.values()):
        raise _UnsupportedError("has deletion vectors")
    if settings.get("delta.columnMapping.mode", "none") != "none":
        raise _UnsupportedError("has column mapping")
    return set(current)


def _delta_versions(files: Files) -> Iterator[list[dict[str, Any]]]:
    """The actions of the newest complete checkpoint, and of each later commit."""
    commits = {int(found["version"]): found[0] for found in map(_DELTA_COMMIT.fullmatch, files) if found}
    checkpoints: dict[tuple[int, int], list[str]] = {}
    for found in filter(None, map(_DELTA_CHECKPOINT.fullmatch, files)):
        checkpoints.setdefault((int(found["version"]), int(found["count"] or 1)), []).append(found[0])
    start, count = max((key for key, names in checkpoints.items() if len(names) == key[1]), default=(-1, 0))
    if count:
        yield [action for name in checkpoints[start, count] for action in _checkpoint_actions(files[name])]
    for version in range(start + 1, max(commits, default=start) + 1):
        if version not in commits:
            raise _UnsupportedError(f"lacks version {version} of its log")
        yield [json.loads(line) for line in _content(files[commits[version]]).splitlines() if line.strip()]


def _checkpoint_actions(checkpoint: Location) -> list[dict[str, Any]]:
    import pyarrow.parquet as pq

    with checkpoint.open() as file:
        columns = ["add.path", "add.deletionVector", "metaData.configuration", "sidecar.path"]
        actions: list[dict[str, Any]] = pq.ParquetFile(file).read(columns, use_threads=False).to_pylist()
    if any(action.get("sidecar") for action in actions):
        raise _UnsupportedError("has a checkpoint with sidecar files")
    return actions


def _spark_parts(files: Files, parts: Files) -> set[str]:
    batches = sorted(filter(None, map(_SPARK_BATCH.fullmatch, files)), key=lambda found: int(found["version"]))
    start = max((index for index, found in enumerate(batches) if found["is_compact"]), default=0)
    # The first line is the format's version. Paths are absolute, and the table may have moved, but names are unique.
    entries = [json.loads(line) for found in batches[start:] for line in _content(files[found[0]]).splitlines()[1:]]
    names = {unquote(posixpath.basename(entry["path"])) for entry in entries}
    paths = {posixpath.basename(name): name for name in parts}
    return {paths.get(name, name) for name in names}


def _iceberg_parts(files: Files, parts: Files) -> set[str]:
    newest = max(filter(None, map(_ICEBERG_METADATA.fullmatch, files)), key=lambda found: int(found["version"]))[0]
    content = _content(files[newest])
    table = json.loads(gzip.decompress(content) if newest.endswith(".gz.metadata.json") else content)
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
        content, earlier = _content(files[commit[0]]), (one for one in found if one["instant"] < commit["instant"])
        if any(posixpath.basename(one["group"]).encode() in content for one in earlier):
            raise _UnsupportedError("has replaced files")
    return set(parts)


def _below(root: str, files: Files) -> Files:
    return {name.removeprefix(root): file for name, file in files.items() if name.startswith(root)}


def _content(location: Location) -> bytes:
    with location.open() as file:
        return file.read()


_READERS: Final[Mapping[str | None, tuple[str, Callable[[Files, Files], set[str]]]]] = {
    "_delta_log": ("Delta Lake", _delta_parts),
    "_spark_metadata": ("Spark", _spark_parts),
    ".hoodie": ("Hudi", _hudi_parts),
    None: ("Iceberg", _iceberg_parts),
}
