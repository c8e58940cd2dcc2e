"""Chooses the files of a folder: a model's as Transformers does, and a table's as pyarrow does."""

import json
import re
from collections.abc import Collection
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Final

from weft.client.formats.doubts import Doubt
from weft.client.formats.location import Files, Location
from weft.client.formats.recognition import Format, UnsupportedFormatError, format_of
from weft.client.formats.safetensors import read_weight_map
from weft.client.formats.table_logs import current_parts, enclosing_table, is_delta_table

INDEX_SUFFIX: Final = re.compile(r"\.safetensors(\.\w+)?\.index(\.\w+)?\.json$")
"""It may include a variant, such as `fp16`."""
_DEFAULT_WEIGHTS: Final = [
    f"{stem}.safetensors{index}" for stem in ("model", "diffusion_pytorch_model") for index in ("", ".index.json")
]
"""In the order in which Transformers and Diffusers look for them."""
_VARIANT_SUFFIX: Final = r"\.(\w+(-\d+-of-\d+)?\.safetensors|safetensors\.(\w+\.index|index\.\w+)\.json)"
_NUMBERED: Final = re.compile(r"(?P<stem>.*?)(?P<number>\d+)-of-(?P<count>\d+)[^/]*")
_HIDDEN: Final = re.compile(r"(^|/)(\.|_(?![^/]*=[^/]*/))")
"""As in Spark, a partition's folder is visible even if its key begins with an underscore."""
_PARQUET_SUFFIXES: Final = (".parquet", ".pq", ".parq")
_NOT_DATA: Final = re.compile(
    r"((^|/)(readme|licen[cs]e|notice|manifest)|\.(md|txt|json|ya?ml|crc|md5|sha\d+)|_\$folder\$)$", re.IGNORECASE
)


def choose_files(folder: Location, doubt: Doubt) -> tuple[Format, Files]:
    """Raises ValueError if the folder has no complete model or table. A Delta Lake table has all its files."""
    files = folder.files()
    if is_delta_table(files):
        return "delta", files
    visible = {name: file for name, file in files.items() if not _HIDDEN.search(name)}
    if weights := _model_files(visible, doubt):
        return "index" if weights[0].endswith(".json") else "safetensors", {name: files[name] for name in weights}
    parts = current_parts(files, _table_files(visible, doubt))
    if (title := enclosing_table(folder, files)) is not None:
        doubt(f"it is a part of a {title} table, whose log says which of its rows are deleted; load the whole table")
    _check_table(files, parts, doubt)
    return "parquet", parts


def _model_files(files: Files, doubt: Doubt) -> list[str]:
    """One index, or safetensors files. Subfolders hold other models or checkpoints."""
    indices = [name for name in files if "/" not in name and INDEX_SUFFIX.search(name)]
    shards = [name for name in files if "/" not in name and name.endswith(".safetensors")]
    if (configured := _configured_weights(files)) is not None:
        if configured not in files:
            raise ValueError(f"its config.json names {configured}, which is missing; download the model again")
        return [configured]
    default = next((name for name in _DEFAULT_WEIGHTS if name in files), None)
    if default in shards:
        if (index := f"{default}.index.json") in files and default in read_weight_map(files[index]).values():
            return [index]
        # A variant, such as `model.fp16.safetensors`, has the same weights in another precision.
        variant = re.compile(default.partition(".")[0] + _VARIANT_SUFFIX)
        if others := [name for name in indices + shards if name != default and not variant.fullmatch(name)]:
            doubt(f"only {default} would be loaded, and not {others[0]}; pass a file's path to choose")
    if default is not None:
        return [default]
    if len(indices) > 1:
        raise ValueError(f"it has several models; load one, such as {indices[0]}")
    if not indices and (gap := _numbering_gap(shards)):
        raise ValueError(f"{gap}; download the model again")
    return indices or shards


def _configured_weights(files: Files) -> str | None:
    if "config.json" in files:
        # Other programs have a file of this name too.
        with suppress(ValueError, RecursionError):
            match json.loads(files["config.json"].read_metadata()):
                case {"transformers_weights": str(name)}:
                    return name
    return None


def _table_files(files: Files, doubt: Doubt) -> Files:
    """The Parquet files, whatever their names."""
    causes = {name: cause for name, file in files.items() if (cause := _why_no_part(file))}
    parts = {name: file for name, file in files.items() if name not in causes}
    # Some tools mark each folder of a bucket with an empty object.
    folders = {str(parent) for name in files for parent in PurePosixPath(name).parents}
    skipped = [name for name in causes if not _NOT_DATA.search(name) and name not in folders]
    if not parts:
        example = f" ({skipped[0]}: {causes[skipped[0]]})" if skipped else "; check the path"
        raise ValueError(f"it has no Parquet files, and no safetensors files at its top level{example}")
    suffixes = {PurePosixPath(name).suffix for name in parts}
    if damaged := [name for name in skipped if PurePosixPath(name).suffix in suffixes]:
        raise ValueError(f"{damaged[0]} is named like a part, but is not a Parquet file; copy it again, or remove it")
    if skipped:
        doubt(f"files that are not Parquet would be skipped ({skipped[0]}: {causes[skipped[0]]}); move them away")
    return parts


def _why_no_part(file: Location) -> str | None:
    try:
        if file.name.lower().endswith(_PARQUET_SUFFIXES) or format_of(file) == "parquet":
            return None
    except UnsupportedFormatError as error:
        return str(error)
    return "pass its own path to load()"


def _check_table(files: Files, parts: Files, doubt: Doubt) -> None:
    """Look for signs that the parts are not exactly those of the table."""
    if "_metadata" in files and not _why_no_part(files["_metadata"]):
        from weft.client.formats.tables import listed_parts

        listed = listed_parts(files["_metadata"])
        if missing := listed - parts.keys():
            raise ValueError(f"its _metadata lists {min(missing)}, which is missing; restore that, or remove _metadata")
        if listed and (extra := parts.keys() - listed):
            doubt(f"its _metadata does not list {min(extra)}; remove the one that is outdated")
    if gap := _numbering_gap(parts):
        doubt(f"{gap}; download the rest for the whole table")
    if copies := [name for name in parts if name.rpartition(".")[0] in parts]:
        doubt(f"{copies[0]} is named like a copy of another part; remove it")
    if any("/_temporary/" in f"/{name}" for name in files):
        doubt("a job has left files in _temporary, so rows may be missing; load it when the job has succeeded")


def _numbering_gap(names: Collection[str]) -> str | None:
    """What is missing from a series such as `model-00001-of-00003`, which may begin at 0 or 1."""
    series: dict[tuple[str, str], set[int]] = {}
    for found in filter(None, map(_NUMBERED.fullmatch, names)):
        series.setdefault((found["stem"], found["count"]), set()).add(int(found["number"]))
    for (stem, count), numbers in series.items():
        if len(numbers) < int(count):
            return f"it has only {len(numbers)} of the {int(count)} files {stem}*-of-{count}"
    return None
