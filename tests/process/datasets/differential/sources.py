"""Publishes a `Tree` as each kind of source."""

import itertools
import os
import random
import tarfile
import zipfile
from pathlib import Path
from typing import Any

import fsspec

from tests.process.datasets.differential.trees import Tree
from tests.process.datasets.web_servers import FAILURES, Nginx


class Published:
    """A tree at `url`. `server` can fail with any of `failures`."""

    url: str
    failures: tuple[int, ...] = ()

    def __init__(self, folder: Path, rng: random.Random, server: Nginx | None) -> None:
        # nginx's validators have only the size and the time, so it cannot report a change that keeps both.
        self.tree = Tree(folder, rng, has_any_link=isinstance(self, Folder), has_equal_times=not isinstance(self, Site))
        self.server, self._folder, self._rng = server, folder, rng
        self._set_up()
        self.publish()

    def publish(self) -> None:
        """Make the source equal to the tree."""

    def direct(self) -> Any:
        """The source's own file system, with nothing cached."""
        return fsspec.url_to_fs(self.url)[0]

    def _set_up(self) -> None:
        raise NotImplementedError


class Folder(Published):
    def _set_up(self) -> None:
        self.url = f"file://{self.tree.root}"


class Site(Published):
    failures = FAILURES

    def _set_up(self) -> None:
        variant = self._rng.choice(["plain", "plain", "no-etag", "no-validator"])
        self.url = f"{self.server.url}/{variant}/{self._folder.name}/root"


class Bucket(Published):
    failures = (403, 429)
    """s3fs retries the others for seconds."""

    def _set_up(self) -> None:
        self.url, self._objects = f"s3://data/{self._folder.name}/root", {}
        self._has_clash = self._rng.random() < 0.3

    def direct(self) -> Any:
        return fsspec.filesystem("s3", use_listings_cache=False)

    def publish(self) -> None:
        objects = {name: (self.tree.root / name).read_bytes() for name in self.tree.files()}
        objects |= {"b": b"named like a folder"} if self._has_clash and (self.tree.root / "b").is_dir() else {}
        for name in self._objects.keys() - objects.keys():
            self.direct().rm_file(f"{self.url}/{name}")
        for name, content in objects.items() - self._objects.items():
            self.direct().pipe_file(f"{self.url}/{name}", content)
        self._objects = objects


class Archive(Published):
    """A ZIP or tar file, on nginx if there is a server."""

    def _set_up(self) -> None:
        self._path, self._times = self._folder / f"set.{self._rng.choice(['zip', 'tar'])}", itertools.count(10**9)
        url = f"{self.server.url}/plain/{self._folder.name}" if self.server else f"file://{self._folder}"
        self.url = f"{self._path.suffix[1:]}://root::{url}/{self._path.name}"
        self.failures = FAILURES if self.server else ()

    def publish(self) -> None:
        written = self._rng.choice([self._path, self._folder / "new"])
        if self._path.suffix == ".tar":
            with tarfile.open(written, "w", dereference=True) as tar:
                tar.add(self.tree.root, "root")
        else:
            with zipfile.ZipFile(written, "w", self._rng.choice([0, zipfile.ZIP_DEFLATED]), compresslevel=0) as file:
                for name in self.tree.files():
                    file.write(self.tree.root / name, f"root/{name}")
        os.utime(written, (0, next(self._times) if self.server else 0))
        written.replace(self._path)
