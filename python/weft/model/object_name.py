"""Names of objects: paths that people choose, each for one object at a time."""

from typing import Final, NewType

import msgspec

from weft.model.errors import InvalidField
from weft.model.object import ObjectHash, is_content_hash

NAME_BYTES_MAX: Final = 512
"""Longer than any path that people type, and short enough for a URL."""

ObjectName = NewType("ObjectName", str)


OWN_FOLDER: Final = ".weft"
"""Names in this folder belong to Weft, and people do not see them."""


class FileAttributes(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """What a mounted folder keeps of a file beside its content.

    `mode` is that of stat(2), with the type of the file: folders and symbolic links are names of the empty object.
    `user` and `group` are None for whoever mounts the folder, since people have other numbers on other machines.
    """

    mode: int
    modified_ns: int
    accessed_ns: int | None = None
    user: int | None = None
    group: int | None = None
    link_target: str | None = None


class NamedObject(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A name for an object. Naming another object replaces it; the earlier object stays under its hash.

    `attributes` is None unless a mounted folder gave the name.
    """

    name: ObjectName
    object_hash: ObjectHash
    named_at_ms: int
    attributes: FileAttributes | None = None


def parse_object_name(value: str) -> ObjectName:
    """Parse a name for an object: a path like `data/train.parquet`."""
    steps = value.split("/")
    if (
        not 1 <= len(value.encode("utf-8", "surrogatepass")) <= NAME_BYTES_MAX
        or not value.isprintable()
        or any(step in ("", ".", "..") for step in steps)
    ):
        raise InvalidField(
            f"a name must be a path of at most {NAME_BYTES_MAX} bytes, such as data/train.parquet, with no leading or "
            "trailing slash, empty components or unprintable characters",
            field="name",
        )
    if is_content_hash(ObjectHash(value)):
        raise InvalidField("a name cannot be 64 hex digits, which would be read as an object hash", field="name")
    return ObjectName(value)
