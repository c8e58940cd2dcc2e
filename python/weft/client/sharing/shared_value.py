"""`SharedValue`: the handle of a shared value, which reads nothing until it is opened or saved."""

from collections.abc import Mapping
from contextlib import closing
from typing import Any, Final

from weft.api.regions import RegionInfo
from weft.client.arrays.copying import progress
from weft.client.arrays.keep_alive import KeepAlive
from weft.client.connection.session import Session
from weft.client.fixed_attributes import FixedAttributes
from weft.client.formats.blocks import BlockSource
from weft.client.formats.location import Location, PathOrUrl
from weft.client.formats.safetensors import Tensors
from weft.client.formats.saving import TABLE_SUFFIXES, counted, producer, suffix_of
from weft.client.regions.array_link import ArrayLink, RegionKey
from weft.client.regions.region import Region
from weft.client.sharing.publishing import find_shared, open_shared
from weft.client.sharing.stored_arrays import outline_of
from weft.dataplane import report_machine
from weft.model.errors import ArrayTooLarge, BadArgument
from weft.model.sizes import format_size

_TABLES: Final = ("pyarrow.Table", "pyarrow.RecordBatch", "pandas.DataFrame", "polars.DataFrame")
_SAVED_LOCAL_BYTES: Final = 128 << 20
"""How much of a table is resident while it is saved."""


class SharedValue(FixedAttributes):
    """A shared value that has not been read. Returned by `Cluster.load` and `Cluster.shared_values`.

    Its methods use the version that has the name when they are called.
    """

    def __init__(self, session: Session, info: RegionInfo) -> None:
        assert info.alias is not None, "only a published value has a handle"
        self._session, self._info, self._name = session, info, str(info.alias)

    @property
    def name(self) -> str:
        """The name under which it is shared."""
        return self._name

    @property
    def nbytes(self) -> int:
        """Its size in the pool, for one replica, when this handle was made."""
        return self._info.size_bytes

    def open(self, *, local: int | str | None = None, copy: bool = False, allow_pickle: bool = False) -> Any:
        """Return the value, as `Cluster.shared` does.

        Args:
            local: Its resident memory limit, as for `Region.attach`.
            copy: Read all of it at once into writable memory.
            allow_pickle: Load pickled parts, which can run code.

        Raises:
            RegionNotFound: The value was deleted.
            BadArgument: It has pickled parts, and `allow_pickle` is not set.

        >>> cluster.share("sales", {"prices": np.arange(3)})
        >>> cluster.shared_values()["sales"].open(copy=True)
        {'prices': array([0, 1, 2])}
        """
        return open_shared(self._session, self.name, local, copy=copy, allow_pickle=allow_pickle)

    def save(self, path: PathOrUrl, *, storage_options: Mapping[str, Any] | None = None) -> None:
        """Write it to a file in bounded memory. An existing file is replaced only on success.

        Args:
            path: A path or an fsspec URL. The suffix selects the format: `.parquet`, `.arrow`, `.feather` or `.arrows`
                for a table, `.safetensors` or `.npz` for a dict of arrays or tensors, and also `.npy` for one.
            storage_options: Passed to fsspec.

        Raises:
            BadArgument: The value has another type, the suffix does not fit it, or the file cannot be written.
            RegionNotFound: The value was deleted.

        >>> cluster.share("sales", {"prices": np.arange(3)})
        >>> cluster.shared_values()["sales"].save("sales.npz")
        >>> with np.load("sales.npz") as saved:
        ...     saved["prices"]
        array([0, 1, 2])
        """
        target, region = Location.of(path, storage_options), find_shared(self._session, self.name)
        with progress(f"saving {self.name}", region.size_bytes) as advance:
            if (label := _label(region)) not in _TABLES:
                with closing(KeepAlive(self._session, region.name)):
                    outline = outline_of(ArrayLink(self._session, RegionKey.of(region.info)), region.size_bytes)
                    content = self._arrays(outline, label)
                    target.write(counted(producer(self.name, content, suffix_of(target)), advance))
                return
            if (suffix := suffix_of(target)) not in TABLE_SUFFIXES:
                raise BadArgument(f"{self.name!r} is a table; save it as {', '.join(TABLE_SUFFIXES)}")
            from weft.client.formats.tables import save_table

            save_table(self._paged(), target, suffix, lambda part: advance(int(part * region.size_bytes)))

    def delete(self, *, force: bool = False) -> None:
        """Delete it.

        Args:
            force: Delete it even if a program has it open.

        Raises:
            RegionInUse: A program has it open, and `force` is not set.
            RegionNotFound: The value was deleted already.

        >>> cluster.share("sales", {"prices": np.arange(3)})
        >>> cluster.shared_values()["sales"].delete()
        >>> "sales" in cluster
        False
        """
        find_shared(self._session, self.name).delete(force=force)

    def __repr__(self) -> str:
        return f"<SharedValue {self.name!r}, {self._info.array}, {format_size(self.nbytes)}; open() returns it>"

    def _paged(self) -> Any:
        try:
            return self.open(local=_SAVED_LOCAL_BYTES if report_machine()["userfaultfd"] else None)
        except ArrayTooLarge:  # This process cannot page.
            return self.open(copy=True)

    def _arrays(self, outline: Any, label: str) -> BlockSource | Tensors:
        if isinstance(outline, BlockSource):
            return outline
        if not isinstance(outline, dict):
            raise BadArgument(f"{self.name!r} is a {label}; only tables, arrays and dicts of arrays can be saved")
        for key, item in outline.items():
            if not (isinstance(key, str) and isinstance(item, BlockSource)):
                raise BadArgument(f"{self.name!r} cannot be saved: its item {key!r} is not an array with a string key")
        metadata = getattr(outline, "metadata", None)
        if not (isinstance(metadata, dict) and all(isinstance(text, str) for text in (*metadata, *metadata.values()))):
            # Transformers refuses a file without this.
            metadata = {"format": "pt"} if any(item.torch_dtype for item in outline.values()) else {}
        return Tensors(outline, metadata)


def _label(region: Region) -> str:
    assert region.info.array is not None, "it is a shared value"
    return region.info.array.label
