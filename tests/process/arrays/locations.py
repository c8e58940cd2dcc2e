"""A local folder, and a bucket that mirrors one. Tests write and read the folder, and Weft gets the path or the URL."""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import fsspec

import weft
from weft.cli.demo.crew import Crew


@contextmanager
def s3_server() -> Iterator[str]:
    with Crew({}) as crew:
        server = crew.start("s3", "-m", "moto.server", "-H", "127.0.0.1", "-p", "0")
        yield re.findall(r"http://127\.0\.0\.1:\d+", server.line_with("Running on", 100))[0]


class Folder:
    def __init__(self, cluster: weft.Cluster, root: Path) -> None:
        self.cluster, self.root = cluster, root
        self.options: dict[str, Any] | None = None
        self._loaded: Any = None

    def load(self, path: Path, tensors: str = "numpy", *, as_is: bool = False) -> Any:
        """A copy of what Weft loads."""
        source = self.publish(path)
        self._loaded = self.cluster.load(
            source, "loaded", replace=True, tensors=tensors, as_is=as_is, storage_options=self.options
        )
        return self._loaded[...] if isinstance(self._loaded, weft.Array) else self._loaded.open(copy=True)

    def save(self, name: str) -> Path:
        """Have Weft save what it loaded last."""
        (path := self.root / name).parent.mkdir(parents=True, exist_ok=True)
        self._loaded.save(self.publish(path), storage_options=self.options)
        return path

    def publish(self, path: Path) -> str:
        """The address at which Weft finds a file or a folder."""
        return str(path)


class Bucket(Folder):
    """It is changed through a client that Weft does not share."""

    def __init__(self, cluster: weft.Cluster, root: Path, url: str) -> None:
        super().__init__(cluster, root)
        self.options = {"endpoint_url": url, "key": "dummy", "secret": "dummy"}
        self._client = fsspec.filesystem("s3", use_listings_cache=False, **self.options)
        self._name = secrets.token_hex(8)
        self._objects: dict[str, bytes] = {}
        self.call("create_bucket")

    def call(self, operation: str, **arguments: object) -> None:
        self._client.call_s3(operation, Bucket=self._name, **arguments)

    def save(self, name: str) -> Path:
        path = super().save(name)
        self._objects[name] = self._client.cat_file(f"{self._name}/{name}")
        path.write_bytes(self._objects[name])
        return path

    def publish(self, path: Path) -> str:
        files = {str(one.relative_to(self.root)): one.read_bytes() for one in self.root.rglob("*") if one.is_file()}
        if removed := self._objects.keys() - files.keys():
            self.call("delete_objects", Delete={"Objects": [{"Key": key} for key in removed]})
        for key, content in files.items() - self._objects.items():
            self.call("put_object", Key=key, Body=content)
        self._objects = files
        return f"s3://{self._name}/{path.relative_to(self.root)}"
