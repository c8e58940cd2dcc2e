"""`Array`: a named array in the cluster's memory."""

import html
import math
import os
import secrets
import sys
from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import IO, Any, Self

import numpy as np
from numpy.typing import DTypeLike, NDArray

from weft.client.arrays.attributes import Attributes
from weft.client.arrays.copying import progress
from weft.client.arrays.elements import Elements
from weft.client.arrays.keep_alive import KeepAlive
from weft.client.arrays.local_view import local_view
from weft.client.arrays.lost_rows import all_lost
from weft.client.arrays.lost_writes import refuse_if_written
from weft.client.arrays.opening import ShapeLike, lengths_of
from weft.client.arrays.reductions import ArrayReductions
from weft.client.arrays.resizing import Resizer
from weft.client.connection.session import Session
from weft.client.fixed_attributes import FixedAttributes
from weft.client.formats.blocks import BlockSource, Index, read_blocks
from weft.client.formats.element_types import as_tensor, dtype_of
from weft.client.formats.location import Location, PathOrUrl
from weft.client.formats.saving import counted, producer, suffix_of
from weft.client.formats.zarr_saving import is_zarr_target, save_zarr
from weft.client.objects.file_target import write_all
from weft.client.regions.array_link import LINKS_MAX, ArrayLink, RegionKey
from weft.client.regions.region import Region
from weft.model.array import ArrayDescription
from weft.model.errors import BadArgument, PageUnavailable, RegionNotFound, RegionNotReady
from weft.model.sizes import format_size


class Array(ArrayReductions, FixedAttributes):
    """An array in the cluster's memory, indexed like a NumPy array. Returned by `Cluster.array`.

    `x[index]` returns a copy, and `x[index] = value` returns when every replica has the bytes. Any number of threads
    and processes may do both at once. The handle is small, and can be pickled or inherited by a forked worker.
    Reductions take NumPy's arguments. They and comparisons work in blocks, while arithmetic reads the whole array.

    A reduction of up to one block (32 MiB) gives exactly NumPy's result. In a larger array, floating-point sums are
    accumulated in float64 or wider, and rounded to the result's dtype at the end. Their error is at most that of
    NumPy's float64 sum of a block, plus `2**-53` of the sum of magnitudes for each block, plus that rounding.

    >>> x = cluster.array("counts", data=[[1, 2], [3, 4]])
    >>> x[0, 1] = 9
    >>> x.sum(axis=0)
    array([ 4, 13])
    """

    def __init__(self, link: ArrayLink, description: ArrayDescription, keep_alive: KeepAlive | None = None) -> None:
        assert description.descr is not None, "a shared value is not opened as an array"
        self._link = link
        self._description = description
        self._keep_alive = keep_alive
        self._dtype = dtype_of(description.descr)
        self._elements = Elements(link, description, self._dtype)
        self._resizer = Resizer(self._elements)

    @property
    def name(self) -> str:
        """The name by which the array, and its region, are opened."""
        return self._link.key.name

    @property
    def shape(self) -> tuple[int, ...]:
        """The length of each axis. This asks a lender, so it shows what others have appended."""
        return self._elements.tracker.latest().shape if self.ndim else ()

    @property
    def dtype(self) -> np.dtype[Any]:
        """The type of the elements."""
        return self._dtype

    @property
    def ndim(self) -> int:
        """The number of axes."""
        return len(self._description.shape)

    @property
    def size(self) -> int:
        """The number of elements."""
        return math.prod(self.shape)

    @property
    def nbytes(self) -> int:
        """The size of the elements in bytes."""
        return self.size * self._dtype.itemsize

    @property
    def region(self) -> Region:
        """The array's region, in its current state. Raises RegionNotFound if the array was deleted."""
        session = self._link.session
        info = session.ask(session.coordinator.region(self.name))
        if RegionKey.of(info) != self._link.key:
            raise RegionNotFound(f"array {self.name!r} was deleted, and its name was reused", region=self.name)
        return Region(session, info)

    @property
    def lost_rows(self) -> list[slice]:
        """The rows whose content is lost, in order. Reading them raises until they are repaired and assigned."""
        return [slice(*bounds) for bounds in all_lost(self._elements.tracker.refreshed(), self._dtype.itemsize)]

    @property
    def attrs(self) -> Attributes:
        """The attributes: a mutable mapping of JSON values, which every handle of the array sees."""
        return Attributes(self._link.session, self._link.key)

    def read(self, index: Any = ..., *, out: NDArray[Any] | None = None) -> Any:
        """Return `self[index]`.

        Args:
            index: Integers, slices, `...`, `None`, and integer or boolean arrays.
            out: A C-contiguous array of the result's shape and dtype to read into. It is undefined after an error.

        Raises:
            IndexError: As in NumPy.
            ArrayTooLarge: The result does not fit into local memory.
            PageUnavailable: A lender's part is lost or cannot be reached.

        >>> cluster.array("counts", data=[1, 2, 3]).read([2, 0], out=np.empty(2, "i8"))
        array([3, 1])
        """
        return self._elements.read(index, out)

    def tensor(self, index: Any = ...) -> Any:
        """Return `self[index]` as a PyTorch tensor. Unlike `torch.from_numpy`, this takes bfloat16 and float8.

        Args:
            index: As for `read`, whose errors this raises too.

        Raises:
            ModuleNotFoundError: PyTorch is not installed.
            TypeError: PyTorch has no such dtype.

        >>> cluster.array("counts", data=[1, 2, 3]).tensor(slice(1, 3))
        tensor([2, 3])
        """
        return as_tensor(np.asarray(self.read(index)))

    def save(
        self,
        file: PathOrUrl | IO[bytes],
        *,
        zarr_format: int | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> None:
        """Write the array to a file or a zarr store in bounded memory. Concurrent assignments may be saved in part.

        Args:
            file: A path, an fsspec URL or an open file. The format is `.npy`, or `.npz`, `.safetensors` or `.zarr`
                with that suffix. `data.zarr/name` is a member of a group, which xarray opens too. Only zarr keeps the
                attributes. An existing file or zarr array is replaced only on success.
            zarr_format: Save as zarr in format 2 or 3. Default: that of the group or of the replaced array, or else 3.
            storage_options: Passed to fsspec.

        Raises:
            BadArgument: The suffix is that of another format, the format lacks the dtype, or the file cannot be
                written.
            RegionNotFound: The array was deleted.
            PageUnavailable: A lender's part is lost or cannot be reached.

        >>> cluster.array("counts", data=[1, 2, 3]).save("counts.npy")
        >>> np.load("counts.npy")
        array([1, 2, 3])
        """
        shape = self._confirmed_shape()
        source = BlockSource(shape, self._dtype, partial(read_blocks, shape, self._dtype, self._read_into))
        with progress(f"saving {self.name}", source.nbytes) as advance:
            if zarr_format is None and not isinstance(file, str | os.PathLike) and hasattr(file, "write"):
                counted(producer(self.name, source, ".npy"), advance)(partial(write_all, file))
                return
            target = Location.of(file, storage_options)  # type: ignore[arg-type]
            if zarr_format is not None or is_zarr_target(target):
                save_zarr(target, shape, self._dtype, self._read_into, self.attrs.asdict(), zarr_format, advance)
            else:
                target.write(counted(producer(self.name, source, suffix_of(target)), advance))

    def append(self, rows: Any) -> int:
        """Add rows at the end, and return the position of the first. Concurrent appends never interleave.

        Args:
            rows: An array that agrees in all axes but the first. It is cast as in an assignment.

        Raises:
            ValueError: The shapes do not agree.
            ArrayTooLarge: The pool has no space for the rows.
            QuotaExceeded: The rows exceed the quota of the array's creator.
            RegionSealed: The array is sealed.
            RegionNotReady: It has lost rows, and was not repaired.
            OutcomeUnknown: The coordinator's answer was lost. The rows may have been added as zeros.

        >>> x = cluster.array("log", shape=(0, 2), dtype="i8")
        >>> x.append([[1, 2], [3, 4]]), x.append([[5, 6]]), x.shape
        (0, 2, (3, 2))
        """
        return self._resizer.append(rows)

    def resize(self, shape: ShapeLike) -> None:
        """Change the length of the first axis. New rows are zero, and no data is copied.

        Args:
            shape: The new shape, whose other axes must stay as they are.

        Raises:
            BadArgument: Another axis differs.
            ArrayTooLarge: The pool has no space for the rows.
            QuotaExceeded: The rows exceed the quota of the array's creator.
            RegionSealed: The array is sealed.
            RegionNotReady: It has lost rows, and was not repaired.
            OutcomeUnknown: The coordinator's answer was lost.

        >>> x = cluster.array("counts", data=[1, 2, 3])
        >>> x.resize(2)
        >>> x.resize(4)
        >>> x[:]
        array([1, 2, 0, 0])
        """
        lengths, others = lengths_of(shape), self._description.shape[1:]
        if not self.ndim or len(lengths) != self.ndim or lengths[1:] != others:
            raise BadArgument(
                f"only the first axis of {self.name!r} can be resized, and {lengths} does not agree with {self.shape}"
            )
        self._resizer.resize(lengths[0])

    def repair(self) -> list[slice]:
        """Give a damaged array memory again, and return `lost_rows`. A sealed one is unsealed.

        Those rows raise PageUnavailable until whole rows are assigned to them.

        Raises:
            PageUnavailable: A part is only on an unresponsive lender. It counts as lost once that node is removed.
            ArrayTooLarge: The pool has no space for the lost part.
            RegionInUse: A program has the array mapped.

        >>> cluster.array("counts", data=[1, 2, 3]).repair()
        []
        """
        region = self.region
        if region.state == "damaged" and region.sealed:
            region.unseal()
        if region.state == "damaged" and region.info.lost_extents:
            self._resizer.repair()
        elif region.info.is_unreachable:
            nodes = " and ".join(region.info.silent)
            raise PageUnavailable(
                f"a part of {self.name!r} is unreachable and may return: {nodes} does not respond; to give it up, run "
                "`weft node remove NAME --force`, and repair again",
                region=self.name,
                reason="a lender does not respond",
            )
        return self.lost_rows

    def seal(self) -> Self:
        """Make the array read-only: later assignments raise RegionSealed. Reconciles the replicas.

        Raises:
            RegionNotFound: The array was deleted.

        >>> cluster.array("counts", data=[1, 2, 3]).seal().region.sealed
        True
        """
        self.region.seal()
        return self

    def unseal(self) -> Self:
        """Make the array writable again.

        Raises:
            RegionInUse: A program has the array mapped.
            RegionNotFound: The array was deleted.

        >>> x = cluster.array("counts", data=[1, 2, 3]).seal().unseal()
        >>> x[0] = 7
        >>> x[:]
        array([7, 2, 3])
        """
        self.region.unseal()
        return self

    def map(self, *, local: int | str | None = None) -> NDArray[Any]:
        """Map a sealed array as a read-only, demand-paged `ndarray`.

        Without access to /dev/userfaultfd, the result is a copy if that fits.

        Args:
            local: Its resident memory limit, as for `Region.attach`.

        Raises:
            RegionNotSealed: The array is not sealed.
            ArrayTooLarge: It can be neither paged nor copied.

        >>> cluster.array("counts", data=[1, 2, 3]).seal().map().tolist()
        [1, 2, 3]
        """
        region = self.region
        assert region.info.array is not None, "it is an array"
        return local_view(self._link.session, region, "read", self._dtype, region.info.array.shape, local)

    def delete(self, *, force: bool = False) -> None:
        """Delete the array.

        Args:
            force: Delete it even if a program has it mapped.

        Raises:
            RegionInUse: A program has it mapped, and `force` is not set.
            RegionNotFound: The array was deleted already.

        >>> cluster.array("counts", data=[1, 2, 3]).delete()
        >>> "counts" in cluster
        False
        """
        self.region.delete(force=force)

    def __getitem__(self, index: Any) -> Any:
        if (caller := sys._getframe().f_back) is not None:  # noqa: SLF001
            refuse_if_written(caller, self.name)
        return self.read(index)

    def __setitem__(self, index: Any, value: Any) -> None:
        self._elements.write(index, value)

    def __getitems__(self, indices: Sequence[int]) -> list[Any]:
        """For PyTorch's `DataLoader`: the rows of a batch, in one round trip."""
        return list(self[np.asarray(indices)])

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> NDArray[Any]:
        if copy is False:
            raise ValueError(
                f"array {self.name!r} is remote, so it has to be copied; use x[:], or seal it and call map()"
            )
        if (caller := sys._getframe().f_back) is not None:  # noqa: SLF001
            refuse_if_written(caller, self.name)
        return np.asarray(self.read(), dtype)

    def __dask_tokenize__(self) -> Hashable:
        """The same while the array stays sealed. An unsealed one may always change, so its token does too."""
        granted = self._link.refresh()
        version = granted.generation if granted.region.sealed else secrets.token_hex(16)
        return "weft.Array", granted.cluster_id, *self._link.key, version

    def __reduce__(self) -> tuple[object, ...]:
        connect, arguments, *_ = tuple(self._link.session.__reduce__())
        return _unpickle, (connect, arguments, tuple(self._link.key), self._description)

    def __repr__(self) -> str:
        shape = self.shape
        size = format_size(math.prod(shape) * self._dtype.itemsize)
        return f"<Array {self.name!r}, shape {shape}, {self._dtype}, {size}>"

    def _repr_html_(self) -> str:
        facts = {"shape": self.shape, "dtype": self._dtype, "size": format_size(self.nbytes)}
        rows = "".join(f"<tr><th>{name}</th><td>{html.escape(str(fact))}</td></tr>" for name, fact in facts.items())
        return f"<table><caption>weft.Array {html.escape(self.name)}</caption>{rows}</table>"

    def _confirmed_shape(self) -> tuple[int, ...]:
        return self._elements.tracker.confirmed().shape if self.ndim else ()

    def _read_into(self, index: Index, into: NDArray[Any]) -> None:
        try:
            self.read((*index, ...), out=into)
        except BadArgument, IndexError:
            message = f"{self.name!r} was shrunk while all its rows were being read; try again"
            raise RegionNotReady(message, region=self.name, state="cut") from None

    def _numpy_save(self, file: Any) -> None:
        if not hasattr(file, "write"):
            file = Path(f"{os.fsdecode(file).removesuffix('.npy')}.npy").absolute()
        self.save(file)


@lru_cache(LINKS_MAX)
def _unpickle(
    connect: Callable[..., Session],
    arguments: tuple[Hashable, ...],
    key: tuple[str, str, str],
    description: ArrayDescription,
) -> Array:
    """Engines unpickle a handle for every task, and a worker asks the coordinator only for the first."""
    return Array(ArrayLink(_session(connect, arguments), RegionKey(*key)), description)


@lru_cache(LINKS_MAX)
def _session(connect: Callable[..., Session], arguments: tuple[Hashable, ...]) -> Session:
    return connect(*arguments)
