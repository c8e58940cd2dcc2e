"""`connect`, and the `Cluster` that it returns.

cluster = weft.connect()                                     # 127.0.0.1:8080, or WEFT_COORDINATOR
region = cluster.region("scratch", size="64GiB")             # found, or created over the machines that lend
with region.attach("exclusive") as memory: ...
"""

import os
import socket
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from typing import IO, TYPE_CHECKING, Any, Final, overload

from weft import config
from weft.api.caches import CacheSummary
from weft.api.client.coordinator_api import TIMEOUT_S
from weft.api.client.followed_keyring import FollowedKeyring
from weft.api.client.http import SyncHttpxHttp
from weft.api.client.remembered_url import RememberedUrlHttp
from weft.api.client.token_source import TokenSource
from weft.api.cluster import ClusterInfo, HealthBody
from weft.api.endpoints import EndpointList
from weft.api.names import NameInfo
from weft.api.regions import RegionInfo, RegionList
from weft.client.connection.given_credentials import hide_secret, hide_token
from weft.client.connection.pickled_address import Origin, origin_of, url_from
from weft.client.connection.security import configure_tls, current_secret, secret_bytes
from weft.client.connection.session import Session
from weft.client.regions.idle_channels import close_idle_channels
from weft.client.regions.more_replicas import with_replicas
from weft.client.regions.region import Region
from weft.client.regions.temporary_regions import with_space
from weft.model.constants import OUTAGE_TIMEOUT_S_MAX
from weft.model.durations import milliseconds_of, seconds_of
from weft.model.errors import BadArgument, InvalidField, RegionNotFound, WeftError
from weft.model.ids import parse_region_name
from weft.model.object import REPLICA_COUNT
from weft.model.sizes import parse_size
from weft.model.url_redaction import redact
from weft.runtime.open_files_limit import raise_open_files_limit

# Most programs use one kind of data, so the methods for each kind import its modules.
if TYPE_CHECKING:
    import io
    from collections.abc import Buffer, Callable, Iterator, Mapping

    from numpy.typing import DTypeLike

    from weft.client.arrays.array import Array
    from weft.client.arrays.opening import ShapeLike
    from weft.client.arrays.staging import Replaces
    from weft.client.cache import Cache
    from weft.client.objects.object_transfers import Objects
    from weft.client.regions.array_link import ArrayLink, RegionKey
    from weft.client.sharing.shared_value import SharedValue
    from weft.client.transfers.member import Member


_DISPLAY_TIMEOUT_S: Final = 2.0
"""How long a notebook waits for the table of a cluster, before it shows only the address."""


def connect(
    url: str | None = None,
    *,
    secret: str | bytes | None = None,
    token: str | None = None,
    holder: str | None = None,
    timeout: float | None = None,
    outage_timeout: float = 0.0,
) -> "Cluster":
    """Connect to a cluster. No request is sent until the first call.

    Args:
        url: The coordinator's URL, or a comma-separated list. The client learns of the others, and follows a failover.
            Default: WEFT_COORDINATOR, then COORDINATOR_HOST and COORDINATOR_PORT, then the cluster of `weft up`, then
            `http://127.0.0.1:8080`.
        secret: Needed to access memory. Default: WEFT_SECRET, then the secret file in the data directory. With
            certificates in WEFT_TLS_CERT and the related variables, memory traffic uses them.
        token: The bearer token. Default: WEFT_TOKENS, then the one derived from the secret.
        holder: Identifies this process's attachments to others. Default: its host and PID.
        timeout: Seconds for each request, including retries. The default of 10 covers a coordinator restart.
        outage_timeout: How many more seconds open arrays and mappings wait for memory that is unreachable and not
            known to be lost.

    Raises:
        BadArgument: The secret is empty, or a timeout is out of range.

    >>> with weft.connect(timeout=30) as cluster:
    ...     "features" in cluster
    False
    """
    timeout_s = seconds_of(timeout, TIMEOUT_S, "timeout")
    if (outage_timeout_s := seconds_of(outage_timeout, 0.0, "outage_timeout")) > OUTAGE_TIMEOUT_S_MAX:
        raise BadArgument(f"outage_timeout must be at most {OUTAGE_TIMEOUT_S_MAX}: leases expire in a longer outage")
    raise_open_files_limit()
    config.clean_native_settings(os.environ)
    configure_tls(os.environ)
    key = secret_bytes(secret)
    followed = None if key is None else FollowedKeyring(os.environ, key)
    tokens = TokenSource(token, followed)
    base_url, *others = config.coordinator_urls(os.environ, url)
    open_http = partial(SyncHttpxHttp, keyring=None if followed is None else followed.now)
    cluster = Cluster(
        RememberedUrlHttp(base_url, open_http) if url is None and not others else open_http(base_url, *others),
        url=base_url,
        others=others,
        secret=key,
        token=tokens.current,
        holder=holder or None,
        timeout_s=timeout_s,
        outage_timeout_s=outage_timeout_s,
    )
    cluster._given = (holder or None, hide_token(token), timeout_s)  # noqa: SLF001 - this is its constructor.
    hide_secret(key)  # For the pickles that a forked child loads.
    return cluster


class Cluster(Session):
    """A connection to a cluster, returned by `connect`. Thread-safe, and a context manager."""

    _given: tuple[str | None, str | None, float] = (None, None, TIMEOUT_S)
    """The holder, token and timeout that the program passed to `connect`."""

    @cached_property
    def objects(self) -> "Objects":
        """The object store API, whose `put` returns details of each upload."""
        from weft.client.objects.object_transfers import Objects

        return Objects(self)

    @cached_property
    def _array_link(self) -> "Callable[[RegionKey], ArrayLink]":
        from weft.client.regions.array_link import LINKS_MAX, ArrayLink

        return lru_cache(LINKS_MAX)(partial(ArrayLink, self))

    def array(
        self,
        name: str,
        shape: "ShapeLike | None" = None,
        dtype: "DTypeLike | None" = None,
        *,
        data: Any = None,
        replicas: int | None = None,
        temporary: bool = False,
        replace: bool = False,
    ) -> "Array":
        """Open a shared array, or create it. It reserves a multiple of 2 MiB.

        Args:
            name: Its name in the cluster.
            shape: Create it with this shape, filled with zeros, unless it exists.
            dtype: Default: that of `data`, or float64.
            data: Create it as a copy of anything with a shape, a dtype and slicing, such as an array of zarr, h5py or
                Dask. It is copied in blocks, and unless it is temporary, the name appears when that is done. Its
                `attrs` are kept, except with a warning those that cannot be stored.
            replicas: The least number of copies. This returns once an existing array has them. Default: WEFT_REPLICAS,
                or else 2, so that it survives the loss of any machine; 1 if it is temporary, and until the pool has a
                second machine.
            temporary: Delete it with the last handle that this method has returned for it, in any process.
            replace: With `data`, replace an array or a shared value of this name.

        Raises:
            RegionNotFound: It does not exist, and neither `shape` nor `data` is given.
            RegionExists: `data` is given for an existing name, without `replace`.
            BadArgument: It exists with another shape or dtype, or is not temporary. This is a ValueError.
            TypeError: The dtype contains objects.
            ArrayTooLarge: The pool is full. This is a MemoryError.
            QuotaExceeded: It exceeds your quota.

        >>> x = cluster.array("features", shape=(1000, 2), dtype="i8")
        >>> x[5] = [3, 4]
        >>> cluster.array("features")[5]
        array([3, 4])
        """
        from weft.client.arrays.handles import create_from_data, open_array

        wanted = config.replicas_of_new_data(os.environ, replicas, temporary=temporary)
        if data is not None:
            replaces: Replaces = "array or value" if replace else "nothing"
            return create_from_data(
                self, self._array_link, name, shape, dtype, data, wanted, replaces, temporary=temporary
            )
        if replace:
            raise BadArgument(f"replace=True needs data; to start with zeros again, call delete({name!r}) first")
        array = open_array(self, self._array_link, name, shape, dtype, wanted, temporary=temporary)
        if replicas is not None and replicas > 1:
            with_replicas(self, array.region.info, replicas)
        return array

    def load(
        self,
        source: "str | os.PathLike[str]",
        name: str | None = None,
        *,
        replicas: int | None = None,
        replace: bool = False,
        tensors: str | None = None,
        as_is: bool = False,
        storage_options: "Mapping[str, Any] | None" = None,
    ) -> "Array | SharedValue":
        """Load a file or a folder in bounded memory.

        A `.npy` file becomes an `Array`, and so does a zarr array or the only data variable of a zarr group. Parquet
        and Arrow IPC become a shared Arrow table, and safetensors and `.npz` a shared dict.

        Each load lists its folder again, so it sees what other clients have written. Names that begin with `.` or `_`
        are ignored, except for folders named `_key=value`.

        A model is the first of these that exists at the folder's top level. The first two steps are those of
        Transformers. To load something else, pass its file or its index.

        1. The file that `transformers_weights` names in `config.json`.
        2. `model.safetensors`, then `model.safetensors.index.json`, then the same for `diffusion_pytorch_model`.
        3. The only index, such as that of the variant `fp16`.
        4. All `.safetensors` files.

        A table consists of all Parquet files below the folder, whatever their suffixes. They are in the order of their
        paths, as in pyarrow, so Dask's `part.10` precedes `part.2`.

        - A column has the widest type of all parts, and is null where a part lacks it.
        - Folders named `key=value` add a column to the parts that lack it. It holds integers if the values are 32-bit
          integers, and otherwise strings. Leading zeros make it strings, except in a part of a date, as in `month=01`.
        - A Delta Lake table has the columns and rows that `deltalake` reads, which is the extra `delta`. Deletion
          vectors and column mapping are refused.
        - Of the output of Spark's streaming, only the committed files are loaded.
        - An Iceberg or Hudi table is refused if it has outdated or uncommitted files, or row-level deletes. So is an
          Iceberg table with renamed or dropped columns. Read such a table with its own library, and pass it to `share`.

        Args:
            source: A path or an fsspec URL.
            name: It appears only when everything is loaded. Default: the file's name without its suffix.
            replicas: The number of copies, as for `array`.
            replace: Replace an array or a shared value of this name.
            tensors: For safetensors, "torch" or "numpy". Default: "torch" if PyTorch is installed.
            as_is: Load the files although parts seem to be missing or repeated, or although an index, an
                extension type or nanoseconds are dropped.
            storage_options: Passed to fsspec.

        Raises:
            RegionExists: The name exists, and `replace` is not set.
            BadArgument: The file is damaged or unsupported, or the result is in doubt and `as_is` is not set.
            ArrayTooLarge: The pool is full.
            QuotaExceeded: It exceeds your quota.

        >>> np.save("counts.npy", [1, 2, 3])
        >>> cluster.load("counts.npy").name
        'counts'
        """
        from weft.client.formats.location import Location
        from weft.client.loading import default_name, load
        from weft.client.named_data import is_array
        from weft.client.sharing.shared_value import SharedValue

        location = Location.of(source, storage_options)
        name = default_name(location) if name is None else name
        wanted = config.replicas_of_new_data(os.environ, replicas)
        load(self, location, name, wanted, "array or value" if replace else "nothing", tensors, as_is=as_is)
        info = self.ask(self.coordinator.region(name))
        return self.array(name) if is_array(info) else SharedValue(self, info)

    def arrays(self) -> "dict[str, Array]":
        """The arrays, sorted by name.

        Raises:
            ClusterNotFound: No `weft node` has created the cluster yet.

        >>> x = cluster.array("counts", data=[1, 2, 3])
        >>> {name: array.shape for name, array in cluster.arrays().items()}
        {'counts': (3,)}
        """
        from weft.client.arrays.handles import array_of
        from weft.client.named_data import by_name, is_array

        listed = by_name(self.capacity().regions)
        return {name: array_of(self._array_link, info) for name, info in listed.items() if is_array(info)}

    def shared_values(self) -> "dict[str, SharedValue]":
        """The shared values, sorted by name. None of them is read.

        Raises:
            ClusterNotFound: No `weft node` has created the cluster yet.

        >>> cluster.share("sales", {"prices": np.arange(3)})
        >>> list(cluster.shared_values())
        ['sales']
        """
        from weft.client.named_data import by_name, is_array
        from weft.client.sharing.shared_value import SharedValue

        listed = by_name(self.capacity().regions)
        return {name: SharedValue(self, info) for name, info in listed.items() if info.alias and not is_array(info)}

    def delete(self, name: str, *, force: bool = False, missing_ok: bool = False) -> None:
        """Delete an array or a shared value.

        Args:
            name: Its name in the cluster.
            force: Delete it even while a program has it mapped.
            missing_ok: Do nothing if it does not exist.

        Raises:
            RegionInUse: A program has it mapped.
            RegionNotFound: It does not exist.

        >>> cluster.delete("features", missing_ok=True)
        """
        if (info := self._named(name)) is not None:
            with suppress(RegionNotFound):
                Region(self, info)._delete(force=force)  # noqa: SLF001 - it was just fetched.
        elif not missing_ok:
            raise RegionNotFound(f"there is no array or shared value {name!r}", region=name)

    def __contains__(self, name: object) -> bool:
        """Whether an array or a shared value has this name."""
        return isinstance(name, str) and self._named(name) is not None

    def _named(self, name: str) -> RegionInfo | None:
        from weft.client.named_data import is_named

        try:
            info = self.ask(self.coordinator.region(parse_region_name(name)))
        except RegionNotFound, InvalidField:
            return None
        return info if is_named(info) else None

    def share(self, name: str, value: object, *, replicas: int | None = None, allow_pickle: bool = False) -> None:
        """Copy a value into cluster memory, and publish it. It replaces an earlier one atomically.

        `shared` returns each type as follows:

        - NumPy arrays and scalars of fixed-size dtypes: read-only, in C order, with the dtype's metadata.
        - Arrow tables, record batches and arrays; Polars frames and series: one chunk per column, with metadata and
          sorted flags. Requires `pyarrow` 15 or later.
        - pandas frames, series and indexes: read-only, with `attrs` and `flags`. Object and `string[python]` columns
          load eagerly. Categorical, nullable and Arrow-backed columns load on demand; other extension types may load
          eagerly. Only Arrow-backed columns require `pyarrow`.
        - Dense PyTorch tensors: plain CPU tensors, as after `detach()`: without `grad` and `requires_grad`, and not a
          `Parameter`. Tied weights stay tied. Writes are private to the process. Not usable in a forked child.
        - `dict`, `OrderedDict`, `list`, `tuple`, `str`, `bytes`, numbers, `None`, `date`, `Decimal`: the same type,
          loaded eagerly.
        - Anything else, including subclasses, containers that contain themselves, and third-party Arrow extension
          types: requires `allow_pickle=True` in both `share` and `shared`.

        Args:
            name: The name for `shared` and `delete`.
            value: A NumPy, pandas, Arrow, Polars or PyTorch value, a Python scalar, or a dict, list or tuple of those.
            replicas: The number of copies, as for `array`.
            allow_pickle: Pickle the parts of other types.

        Raises:
            TypeError: A part has another type, and `allow_pickle` is not set.

        >>> cluster.share("sales", {"year": 2024, "prices": np.arange(3)})
        >>> "sales" in cluster
        True
        """
        from weft.client.sharing.publishing import publish

        publish(self, name, value, config.replicas_of_new_data(os.environ, replicas), allow_pickle=allow_pickle)

    def shared(
        self, name: str, *, local: int | str | None = None, copy: bool = False, allow_pickle: bool = False
    ) -> Any:
        """Return a value published with `share`. It is paged in on access, and stays valid if it is replaced.

        It is read-only, except that tensors are copy-on-write. Without access to /dev/userfaultfd, it is a copy if that
        fits, because system calls would fail on its remote pages.

        Args:
            name: The name given to `share`.
            local: Its resident memory limit, as for `Region.attach`.
            copy: Read all of it at once into writable memory.
            allow_pickle: Load pickled parts, which can run code.

        Raises:
            RegionNotFound: Nothing has this name.
            BadArgument: It has pickled parts, and `allow_pickle` is not set.

        >>> cluster.share("sales", {"prices": np.arange(3)})
        >>> cluster.shared("sales", copy=True)
        {'prices': array([0, 1, 2])}
        """
        from weft.client.sharing.publishing import open_shared

        return open_shared(self, name, local, copy=copy, allow_pickle=allow_pickle)

    def join(self, name: str, *, host: str | None = None, port: int = 0) -> "Member":
        """Register this process as a node, so that peers can find its endpoint by name.

        Args:
            name: The node's name.
            host: Where others reach it. The default is found as for `weft node`, and again when it changes.
            port: Default: any free one.

        Raises:
            ClusterNotFound: No `weft node` has created the cluster yet.
            IncarnationRetired: Another process runs under the name.

        >>> with cluster.join("prefill"), cluster.join("decode") as member:
        ...     member.peer("prefill").name
        'prefill'
        """
        from weft.client.transfers.member import join

        return join(self, name, host=host, port=port)

    def cache(self, name: str, size: int | str | None = None, *, timeout: float | None = None) -> "Cache":
        """Open a cache, creating it if needed.

        Args:
            name: Its name in the cluster.
            size: Its capacity. By default, an existing cache keeps its capacity, and a new one may use all lent memory
                that regions do not.
            timeout: A lookup is a miss if a lender takes more seconds to start responding. Default: 0.1.

        Raises:
            InvalidField: The name is invalid, or the size is below 1 MiB.
            BadArgument: `size` is not a size, or the timeout is below 1 ms.

        >>> with cluster.cache("results", size="16MiB", timeout=10) as cache:
        ...     cache.write("answer", b"42", ttl=600), cache.read("answer"), cache.read("question")
        (True, bytearray(b'42'), None)
        """
        from weft.client.cache import TIMEOUT_MS, Cache

        return Cache(self, name, size, milliseconds_of(timeout, TIMEOUT_MS, "timeout"))

    def caches(self) -> list[CacheSummary]:
        """List the caches, with statistics as of each lender's last heartbeat."""
        return self.ask(self.coordinator.caches()).caches

    def region(
        self,
        name: str,
        size: int | str | None = None,
        *,
        lenders: int | None = None,
        replicas: int | None = None,
        temporary: bool = False,
        elsewhere: bool = False,
    ) -> Region:
        """Open a region, or create it.

        Args:
            name: Its name in the cluster.
            size: Create it with this size, in bytes or as in "2GiB", unless it exists.
            lenders: Stripe it over at most this many machines, or as many as its default replicas need.
            replicas: The least number of copies, as for `array`.
            temporary: Delete it when its last attachment closes, even if that program was killed.
            elsewhere: Store on this machine only what does not fit on others.

        Raises:
            RegionNotFound: It does not exist, and no size is given.
            BadArgument: It exists with a different size, or is not temporary.

        >>> cluster.region("scratch", size="4MiB").size_bytes
        4194304
        """
        size_bytes = None if size is None else parse_size(size)

        def find_or_plan() -> RegionInfo:
            return self.ask(
                self.coordinator.find_or_plan_region(
                    name,
                    size_bytes,
                    lenders,
                    config.replicas_of_new_data(os.environ, replicas, temporary=temporary),
                    temporary=temporary,
                    borrower=socket.gethostname() if elsewhere else None,
                )
            )

        info = with_space(self, find_or_plan)
        if temporary and not info.temporary:
            raise BadArgument(f"region {name!r} exists and is not temporary; omit `temporary`, or choose another name")
        return Region(self, with_replicas(self, info, replicas))

    def regions(self) -> list[Region]:
        """List the regions."""
        return [Region(self, info) for info in self.ask(self.coordinator.regions()).regions]

    def capacity(self) -> RegionList:
        """The cluster's lent and free memory, and a description of each region."""
        return self.ask(self.coordinator.regions())

    def put(
        self,
        content: "str | os.PathLike[str] | IO[bytes] | Buffer",
        replicas: int = REPLICA_COUNT,
        *,
        name: str | None = None,
    ) -> str:
        """Store an object, and return its hash once a majority of the copies are verified and on disk.

        Args:
            content: A path, an open file or pipe, bytes, an array, a CPU tensor or a mapped region.
            replicas: The number of copies, if there are that many nodes. The cluster makes the remaining ones later.
            name: A name such as `data/train.parquet`. An object that had it before stays under its hash.

        Raises:
            ObjectNotStored: No majority could be stored.

        >>> cluster.put(b"abc", name="data/letters")[:16]
        'ba7816bf8f01cfea'
        """
        return self.objects.put(content, replicas, name=name).object_hash

    @overload
    def get(self, object_hash: str, into: None = None) -> bytes: ...

    @overload
    def get(self, object_hash: str, into: "str | os.PathLike[str] | IO[bytes] | Buffer") -> int: ...

    def get(self, object_hash: str, into: "str | os.PathLike[str] | IO[bytes] | Buffer | None" = None) -> bytes | int:
        """Fetch an object, verify it, and return its bytes.

        Args:
            object_hash: Its name, its hash or a hash prefix.
            into: Write the bytes to this path, open file or memory, and return their number.

        Raises:
            ObjectNotFound: No object has this name or hash.
            ObjectUnavailable: No copy can be read.

        >>> cluster.get(cluster.put(b"xyz"))
        b'xyz'
        """
        return self.objects.get(object_hash, into)

    def open(self, name: str) -> "io.BufferedReader":
        """Open an object as a file. Only the parts that are read are fetched.

        Args:
            name: The object's name, its hash, or at least 16 digits of the hash.

        Raises:
            ObjectNotFound: There is no such object.
            ObjectUnavailable: No replica can be read. Reading the file raises this.

        >>> digest = cluster.put(b"abcdef", name="data/letters")
        >>> with cluster.open("data/letters") as file:
        ...     file.seek(4), file.read()
        (4, b'ef')
        """
        return self.objects.open(name)

    def names(self, under: str = "") -> "Iterator[NameInfo]":
        """List all object names, or only those that start with `under` and a slash, in sorted order."""
        return self.objects.names(under)

    def describe(self) -> ClusterInfo:
        """Describe the cluster and its nodes. Raises ClusterNotFound before the first node has created it."""
        return self.ask(self.coordinator.cluster())

    def endpoints(self) -> EndpointList:
        """List the transfer endpoint that each node has registered."""
        return self.ask(self.coordinator.endpoints())

    def health(self, *, timeout: float | None = None) -> HealthBody:
        """The coordinator's health."""
        return self.ask(self.coordinator.health(seconds_of(timeout, None, "timeout")))

    def close(self) -> None:
        """Flush and release open attachments, and close the connections."""
        vars(self).pop("_array_link", None)
        close_idle_channels(self)
        super().close()

    def __reduce__(self) -> tuple[object, ...]:
        # What the program gave is passed on. The worker looks up the rest as its parent did.
        arguments = (",".join(self.urls), hide_secret(self._secret), *self._given, origin_of(self._url, self._secret))
        return _reconnect, arguments, {"outage_timeout_s": self.outage_timeout_s}

    def __repr__(self) -> str:
        return f"<Cluster at {redact(self._url)}>"

    def _repr_html_(self) -> str | None:
        from weft.client.named_data import as_html

        try:
            return as_html(redact(self._url), self.ask(self.coordinator.regions(_DISPLAY_TIMEOUT_S)))
        except WeftError:
            return None

    def __dir__(self) -> list[str]:
        # Of the session, only these are meant for programs.
        return sorted(
            [*(name for name in dir(type(self)) if name[0] != "_" and not hasattr(Session, name)), "close", "url"]
        )


def _reconnect(
    url: str,
    secret: bytes | None,
    holder: str | None,
    token: str | None,
    timeout_s: float,
    origin: Origin | None,
) -> Cluster:
    """Connect in the process that unpickles the cluster."""
    first, *others = config.coordinator_urls(os.environ, url)
    url = ",".join([first if origin is None else url_from(origin, first), *others])
    return connect(url, secret=current_secret(secret), token=token, holder=holder, timeout=timeout_s)
