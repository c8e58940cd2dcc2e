"""Finds the object that a person means: by its name, its hash, or a beginning of the hash.

data/train.parquet     the object of that name
5ec2e7b04b9c1f3a       the object whose hash begins with these 16 or more digits

A beginning of a hash is for reading only. A name such as 2024 also consists of hexadecimal digits. If a few digits were
enough, the name of a removed object would soon stand for an unrelated one, whose hash begins in the same way.
"""

import re
from typing import Final

from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import Flow
from weft.api.objects import ObjectInfo
from weft.model.errors import BadArgument, InvalidField, ObjectNotFound
from weft.model.object import ObjectHash, parse_object_hash
from weft.model.object_name import parse_object_name

BEGINNING_MIN: Final = 16
"""As many digits as `weft object list` shows. Among a million objects, the chance that one begins with the digits of a
given name is one in ten trillion."""
HASH_DIGITS: Final = 64
_BEGINNING: Final = re.compile(rf"[0-9a-fA-F]{{{BEGINNING_MIN},63}}")
_DIGITS: Final = re.compile(r"[0-9a-fA-F]{1,63}")


def find_object(coordinator: CoordinatorApi, text: str) -> Flow[ObjectInfo]:
    """The object that `text` stands for, and its holders. A name comes before a hash that begins in the same way.

    Raises ObjectNotFound, and BadArgument if several objects begin like this.
    """
    try:
        location = yield from coordinator.locate_name(parse_object_name(text))
    except InvalidField:
        object_hash = parse_object_hash(text)
    except ObjectNotFound:
        object_hash = yield from _completed_hash(coordinator, text)
    else:
        if location.object is None:
            raise no_object(location.named.hash, BEGINNING_MIN)
        return location.object
    try:
        return (yield from coordinator.object(object_hash))
    except ObjectNotFound as error:
        raise no_object(object_hash, BEGINNING_MIN) from error


def _completed_hash(coordinator: CoordinatorApi, text: str) -> Flow[ObjectHash]:
    """The hash that begins with a text, or else the text as a whole hash."""
    if _BEGINNING.fullmatch(text):
        beginning = text.lower()
        listed = yield from coordinator.objects(after=beginning, limit=2)
        hashes = [one.hash for one in listed.objects if one.hash.startswith(beginning)]
        if len(hashes) > 1:
            raise BadArgument(f"several objects begin with {text}; give more digits of the hash")
        if hashes:
            return ObjectHash(hashes[0])
    return whole_hash(text)


def without_scheme(text: str) -> str:
    """The name in a `weft://` path, as pandas and DuckDB take it; any other text as it is."""
    return text.removeprefix("weft://").lstrip("/") if text.startswith("weft://") else text


def whole_hash(text: str) -> ObjectHash:
    """The text as the whole hash of an object. Raises ObjectNotFound if it cannot be one."""
    try:
        return parse_object_hash(text)
    except InvalidField as error:
        raise _no_name(text) from error


def no_object(text: str, digits_min: int) -> ObjectNotFound:
    """The error for a text that stands for no object, where a hash needs at least `digits_min` of its digits."""
    if _DIGITS.fullmatch(text) and len(text) < digits_min:
        wanted = "all 64 digits" if digits_min == HASH_DIGITS else f"at least {digits_min} digits"
        return ObjectNotFound(
            f"no object is named {text!r}; if this is the beginning of a hash, give {wanted}", hash=text
        )
    if re.fullmatch(r"[0-9a-fA-F]+", text) is None:
        return _no_name(text)
    return ObjectNotFound(f"there is no object {text}: it was never put, or it was removed", hash=text)


def _no_name(text: str) -> ObjectNotFound:
    return ObjectNotFound(
        f"no object is named {text!r}. A file gets a name only with `weft put FILE --name NAME`; without one, use the "
        "hash that `put` returned (`weft object names` and `weft object list` show both)",
        hash=text,
    )
