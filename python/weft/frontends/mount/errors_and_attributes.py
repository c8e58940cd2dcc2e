"""What the kernel is told about a file or folder, and how Weft's errors become numbers of `errno`."""

import errno
import os
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, Protocol

import msgspec

from weft.dataplane import RegionFile
from weft.model.errors import (
    AttachmentConflict,
    CapacityExceeded,
    InvalidField,
    NotFound,
    ObjectNotFound,
    ObjectReplaced,
    QuotaExceeded,
    ReadOnly,
    RegionInUse,
    RegionNotFound,
    RegionSealed,
    WeftError,
)
from weft.model.object_name import FileAttributes

FOLDER_IDENTITY: Final = 0
_IDENTITY_MASK: Final = (1 << 63) - 1


class Entry(NamedTuple):
    """A file, a folder or a symbolic link. The native core reads the fields in this order.

    `mode` is that of stat(2). `user` and `group` are None for those of this process. An entry of another identity at
    the same path is another file.
    """

    mode: int
    size_bytes: int = 0
    modified_ns: int = 0
    accessed_ns: int = 0
    changed_ns: int = 0
    user: int | None = None
    group: int | None = None
    identity: int = FOLDER_IDENTITY

    @property
    def is_folder(self) -> bool:
        """Whether it is a folder."""
        return stat.S_ISDIR(self.mode)


class Changes(NamedTuple):
    """Attributes that a program changes; None leaves one as it is."""

    permissions: int | None = None
    user: int | None = None
    group: int | None = None
    accessed_ns: int | None = None
    modified_ns: int | None = None

    def apply(self, attributes: FileAttributes) -> FileAttributes:
        """The attributes after the change."""
        permissions = stat.S_IMODE(attributes.mode) if self.permissions is None else self.permissions
        return msgspec.structs.replace(
            attributes,
            mode=stat.S_IFMT(attributes.mode) | permissions,
            user=attributes.user if self.user is None else stored_id(self.user, os.geteuid()),
            group=attributes.group if self.group is None else stored_id(self.group, os.getegid()),
            accessed_ns=attributes.accessed_ns if self.accessed_ns is None else self.accessed_ns,
            modified_ns=attributes.modified_ns if self.modified_ns is None else self.modified_ns,
        )


class OpenRegion(Protocol):
    """An open region, which the native core reads and writes by itself."""

    region_file: RegionFile

    @property
    def entry(self) -> Entry:
        """What it is now."""

    @property
    def stored_identity(self) -> int:
        """Its identity once it is closed."""

    def change(self, changes: tuple[int | None, ...]) -> None:
        """Change attributes."""

    def close(self) -> None:
        """The program has closed it."""


class OpenFile(Protocol):
    """An open file whose content is here."""

    region_file: None

    @property
    def entry(self) -> Entry:
        """What it is now."""

    @property
    def stored_identity(self) -> int:
        """Its identity once it is closed."""

    def read(self, offset: int, size_bytes: int) -> bytes:
        """The bytes from an offset on, fewer at the end."""

    def write(self, offset: int, data: bytes, appends: bool) -> None:
        """Write all of the data. If the program `appends`, it has opened the file with O_APPEND."""

    def set_size(self, size_bytes: int) -> None:
        """Make the file longer or shorter."""

    def change(self, changes: tuple[int | None, ...]) -> None:
        """Change attributes."""

    def store(self) -> None:
        """Make what was written last, in the cluster."""

    def close(self) -> None:
        """The program has closed the file."""


def identity_of(*content: object) -> int:
    """The identity of a content, which is that of no folder."""
    return hash(content) & _IDENTITY_MASK or 1


def entry_of(
    attributes: FileAttributes,
    size_bytes: int = 0,
    changed_ns: int | None = None,
    identity: int = FOLDER_IDENTITY,
) -> Entry:
    """A file or folder with these attributes."""
    return Entry(
        mode=attributes.mode,
        size_bytes=size_bytes if attributes.link_target is None else len(attributes.link_target.encode()),
        modified_ns=attributes.modified_ns,
        accessed_ns=attributes.modified_ns if attributes.accessed_ns is None else attributes.accessed_ns,
        changed_ns=attributes.modified_ns if changed_ns is None else changed_ns,
        user=attributes.user,
        group=attributes.group,
        identity=identity,
    )


def created_attributes(mode: int, user: int, group: int, link_target: str | None = None) -> FileAttributes:
    """The attributes of what a program creates now."""
    return FileAttributes(
        mode=mode,
        modified_ns=time.time_ns(),
        user=stored_id(user, os.geteuid()),
        group=stored_id(group, os.getegid()),
        link_target=link_target,
    )


def stored_id(number: int, own: int) -> int | None:
    """The number of a user or group as it is stored: None for the one who mounted the folder."""
    return None if number == own else number


_NUMBERS: dict[type[WeftError], int] = {
    ObjectNotFound: errno.ENOENT,
    RegionNotFound: errno.ENOENT,
    NotFound: errno.ENOENT,
    ObjectReplaced: errno.ESTALE,
    InvalidField: errno.EINVAL,
    CapacityExceeded: errno.ENOSPC,
    QuotaExceeded: errno.EDQUOT,
    AttachmentConflict: errno.EBUSY,
    RegionInUse: errno.EBUSY,
    RegionSealed: errno.EROFS,
    ReadOnly: errno.EROFS,
}


@contextmanager
def errors_as_numbers() -> Iterator[None]:
    """Raise Weft's errors as OSError. The program sees only the number, so the sentence goes to standard error."""
    try:
        yield
    except WeftError as error:
        number = next((number for kind, number in _NUMBERS.items() if isinstance(error, kind)), errno.EIO)
        if number != errno.ENOENT:
            print(f"weft: {error}", file=sys.stderr, flush=True)  # noqa: T201
        raise OSError(number, str(error)) from error


def no_such_file(path: str) -> OSError:
    """The error for a path that leads nowhere."""
    return FileNotFoundError(errno.ENOENT, "no such file or folder", path)
