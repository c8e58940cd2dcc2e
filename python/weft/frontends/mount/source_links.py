"""Decides how a mount shows the symbolic links of its source.

The kernel resolves a link relative to the mount, where one that leaves the source would dangle or bypass the cache.
Such a link is shown as the file or folder that it leads to. If other users have access, it becomes an absolute link
instead, so that they follow it with their own permissions.
"""

import errno
import os
import stat
from pathlib import PurePath

from weft.client.datasets.dataset import Dataset
from weft.client.datasets.source import Info


class SourceLinks:
    """The links below the real path `root`, which is mounted on `mount_point`."""

    def __init__(self, dataset: Dataset, root: str, mount_point: PurePath, *, is_shared: bool) -> None:
        self._is_shared = is_shared
        self._dataset, self._root, self._mount_point = dataset, PurePath(root), mount_point

    def shown(self, path: str, info: Info) -> Info:
        """What the mount has in place of an entry of the source."""
        if not stat.S_ISLNK(info.mode):
            return info
        folder, target = PurePath(path).parent, PurePath(os.fsdecode(info.target))
        if self._stays_inside(folder, target):
            return info
        if self._is_shared:
            return _link_to(folder / target, info)
        if PurePath(os.path.normpath(folder / target)).is_relative_to(self._mount_point):
            return _link_to(folder / target, info)  # The mount must not wait for itself.
        try:
            found = self._dataset.metadata.resolve(path)[1]
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES):
                raise
            return _link_to(folder / target, info)
        if not stat.S_ISDIR(found.mode):
            return found if stat.S_ISREG(found.mode) else _link_to(folder / target, info)
        if (real := self._real(path)).is_relative_to(self._root):
            return _link_to(os.path.relpath(real, folder), info)
        # As a folder, it would make the tree endless.
        above = [self._mount_point, *map(self._real, PurePath(path).parents)]
        return _link_to(real, info) if any(one.is_relative_to(real) for one in above) else found

    def _stays_inside(self, folder: PurePath, target: PurePath) -> bool:
        """Whether each `..` leads to the same folder in the mount as in the source."""
        steps_up = target.parts.count("..")
        if target.is_absolute() or ".." in target.parts[steps_up:]:
            return False
        left = [folder, *folder.parents][:steps_up]
        return self._root not in left and not any(self._dataset.metadata.entry(str(one)).target for one in left)

    def _real(self, path: str | PurePath) -> PurePath:
        return PurePath(self._dataset.source.real_path(str(path)))


def _link_to(target: str | PurePath, link: Info) -> Info:
    return link._replace(target=os.fsencode(target), size=len(os.fsencode(target)))
