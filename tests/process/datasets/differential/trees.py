"""A random tree of files that changes. Few names and sizes make different files look alike."""

import itertools
import os
import random
import shutil
from contextlib import suppress
from pathlib import Path

_SIZES = (0, 9, 9, 9, 9, 5000, 5000, 270_000, 1_100_000)
"""The last two have several blocks, and the last is not fetched whole."""
_FOLDERS = ("", "a/", "b/", "a/c/", "b/c/")
_FILES = ("x.csv", "y.csv", "ä z")


class Tree:
    """The folder `root`, and a sibling for links to lead to."""

    def __init__(self, folder: Path, rng: random.Random, *, has_any_link: bool, has_equal_times: bool) -> None:
        self.root, self._outside, self._rng = folder / "root", folder / "outside", rng
        self._has_any_link, self._times = has_any_link, itertools.count(10**9, 0 if has_equal_times else 1)
        for name in ("root/keep", "root/a/x.csv", "root/b/x.csv", "outside/x.csv", "outside/c/y.csv"):
            self._write(folder / name, 9)
        for _ in range(3):
            self._write(self.root / self.any_file())
        if has_any_link:
            (self._outside / "c/x.csv").symlink_to("../x.csv")

    def any_folder(self) -> str:
        return self._rng.choice(_FOLDERS).rstrip("/")

    def any_file(self) -> str:
        return self._rng.choice(_FOLDERS) + self._rng.choice(_FILES)

    def likely_file(self) -> str:
        return self._rng.choice([*self.files(), self.any_file()])

    def files(self) -> list[str]:
        found = (Path(folder, name) for folder, _, names in os.walk(self.root) for name in names)
        return sorted(str(path.relative_to(self.root)) for path in found)

    def change(self) -> str:
        """Make one change, if the file system allows it, and describe it."""
        kind = self._rng.choice(
            ["replace", "overwrite", "append", "remove", "swap", "swap", "hard link", "link", "link"]
        )
        is_folder = self._rng.random() < 0.5 and kind in ("remove", "swap", *["link"] * self._has_any_link)
        names = [(self.any_folder() or "a") if is_folder else self.likely_file().replace("keep", "y.csv") for _ in "12"]
        with suppress(OSError):
            self._apply(kind, *(self.root / name for name in names), is_folder)
        if not self._has_any_link:
            for folder, _, _ in os.walk(self.root, topdown=False):
                with suppress(OSError):
                    Path(folder).rmdir()  # A bucket has no empty folders.
        return f"{kind} {names}"

    def _apply(self, kind: str, one: Path, other: Path, is_folder: bool) -> None:
        spare = self.root.with_name("spare")
        _remove(spare)
        if kind == "replace":
            self._write(spare, one.stat().st_size if one.exists() else None)
            spare.replace(one)
        elif kind in ("overwrite", "append"):
            self._write(one, self._rng.choice([None, one.stat().st_size]), "ab" if kind == "append" else "wb")
        elif kind == "swap":
            for old, new in ((one, spare), (other, one), (spare, other)):
                with suppress(OSError):
                    old.rename(new)
        else:
            _remove(one)
        if kind == "hard link":
            one.hardlink_to(other)
        elif kind == "link" and not self._has_any_link:
            one.symlink_to(self._outside / "x.csv")
        elif kind == "link":
            target = self._rng.choice([other, other, self._outside / ("c" if is_folder else "x.csv"), self._outside])
            target = self._rng.choice([target] * 5 + [self.root, self._outside / "none"])
            one.symlink_to(self._rng.choice([target, os.path.relpath(target, one.parent)]))

    def _write(self, path: Path, size: int | None = None, mode: str = "wb") -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open(mode) as file:
            file.write(self._rng.randbytes(self._rng.choice(_SIZES) if size is None else size))
        os.utime(path, (0, next(self._times)))


def _remove(path: Path) -> None:
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
    else:
        shutil.rmtree(path)
