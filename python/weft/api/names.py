"""Names of objects. A slash in a name is written %2F in a path."""

import stat
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.fields import ObjectHashText
from weft.api.objects import OBJECT_LIST_MAX, ObjectInfo
from weft.api.route import WRITE_ERRORS, Route
from weft.model import errors
from weft.model.object_name import NAME_BYTES_MAX, FileAttributes

ObjectNameText = Annotated[str, Meta(min_length=1, max_length=NAME_BYTES_MAX)]


class NameBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A name for an object that is registered.

    `attributes` are those of a file in a mounted folder. `with_replaced` deletes the object that had the name before,
    unless it has another name. With `only_attributes`, the name must already refer to the object. With
    `expected`, the name must refer to the object with that hash, or to none if it is null.
    """

    name: ObjectNameText
    hash: ObjectHashText
    attributes: FileAttributes | None = None
    with_replaced: bool = False
    only_attributes: bool = False
    expected: ObjectHashText | msgspec.UnsetType | None = msgspec.UNSET


class NameInfo(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A name, and the object that it refers to. `size` is None if the object was deleted."""

    name: str
    hash: str
    size: int | None
    named_at: str
    attributes: FileAttributes | None = None

    @property
    def is_folder(self) -> bool:
        """Whether a mounted folder has made it as a folder, which is a name of the empty object."""
        return self.attributes is not None and stat.S_ISDIR(self.attributes.mode)

    @property
    def is_file(self) -> bool:
        """Whether it is no folder, and its object exists."""
        return self.size is not None and not self.is_folder


class LocationQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The name to look up."""

    name: ObjectNameText


class NameLocation(msgspec.Struct, frozen=True, kw_only=True):
    """A name, and its object with the holders. `object` is None if the object was deleted."""

    named: NameInfo
    object: ObjectInfo | None


class NamesQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Return `limit` names after the name `after`: all, or those in a folder and below it.

    `itself` puts the name `under` first, if an object has it. With `shallow`, the rest of a subfolder is skipped after
    its first file whose object exists.
    """

    under: Annotated[str, Meta(max_length=NAME_BYTES_MAX)] = ""
    after: Annotated[str, Meta(max_length=NAME_BYTES_MAX)] = ""
    limit: Annotated[int, Meta(ge=1, le=OBJECT_LIST_MAX)] = OBJECT_LIST_MAX
    itself: bool = False
    shallow: bool = False


class NameList(msgspec.Struct, frozen=True, kw_only=True):
    """Names in order. `next` is the `after` of the next page, None on the last one."""

    names: list[NameInfo]
    next: str | None


class NameRemoved(msgspec.Struct, frozen=True, kw_only=True):
    """The name was removed. `object_deleted` says whether its object was deleted with it."""

    name: str
    object_deleted: bool


class UnnameQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Whether to delete the object too, unless it has another name. With `expected`, the name must have that hash."""

    with_object: bool = False
    expected: ObjectHashText | None = None


NAMES: Final[tuple[Route, ...]] = (
    Route(
        operation="name_object",
        method="POST",
        path="/names",
        summary="Assign a name to an object, replacing any previous assignment.",
        body=NameBody,
        reply=NameInfo,
        errors=(errors.ObjectNotFound, errors.ObjectReplaced, *WRITE_ERRORS),
    ),
    Route(
        operation="list_names",
        method="GET",
        path="/names",
        summary="Names in sorted order: all, or those under a folder.",
        query=NamesQuery,
        reply=NameList,
    ),
    Route(
        operation="show_name",
        method="GET",
        path="/names/{object_name}",
        summary="The object that a name refers to.",
        reply=NameInfo,
        errors=(errors.ObjectNotFound,),
        any_key=True,
    ),
    Route(
        operation="locate_name",
        method="GET",
        path="/objects/named",
        summary="The object that a name refers to, and the nodes that have a copy.",
        query=LocationQuery,
        reply=NameLocation,
        errors=(errors.ObjectNotFound,),
    ),
    Route(
        operation="unname_object",
        method="DELETE",
        path="/names/{object_name}",
        summary="Remove a name.",
        query=UnnameQuery,
        reply=NameRemoved,
        errors=(errors.ObjectNotFound, errors.ObjectReplaced, *WRITE_ERRORS),
        any_key=True,
    ),
)
