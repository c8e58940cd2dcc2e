"""`Attributes`: the mapping that `Array.attrs` returns."""

from collections.abc import ItemsView, Iterator, Mapping, MutableMapping, Sequence, ValuesView
from typing import Any

from weft.api.attributes import AttributesBody
from weft.client.connection.session import Session
from weft.client.formats.attribute_values import encode_attributes
from weft.client.regions.array_link import RegionKey
from weft.model.array_attributes import ATTRIBUTES_BYTES_MAX, decode_attribute
from weft.model.errors import BadArgument, InvalidField


class Attributes(MutableMapping[str, Any]):
    """The attributes of an array: JSON values under string keys, 64 KiB in all. Returned by `Array.attrs`.

    Each access asks the coordinator and returns a copy, so `x.attrs["list"].append(1)` changes nothing.
    Every change can raise the errors of `update`.

    >>> x = cluster.array("heights", data=[1, 2, 3])
    >>> x.attrs.update(unit="m", scale=np.float32(0.5))
    >>> cluster.array("heights").attrs["scale"]
    0.5
    """

    def __init__(self, session: Session, key: RegionKey) -> None:
        self._session, self._key = session, key

    def asdict(self) -> dict[str, Any]:
        """All attributes at one moment, with one request.

        Raises:
            RegionNotFound: The array was deleted or replaced.

        >>> cluster.array("heights", data=[1, 2, 3]).attrs.asdict()
        {}
        """
        return {name: decode_attribute(text) for name, text in self._texts().items()}

    def put(self, values: Mapping[str, Any], /) -> None:
        """Atomically replace all attributes.

        Args:
            values: The new ones.

        Raises:
            TypeError: JSON cannot hold a value, or a key is not a string.
            BadArgument: The attributes would exceed their limits.
            RegionSealed: The array is sealed.
            RegionNotFound: The array was deleted or replaced.

        >>> cluster.array("heights", data=[1, 2, 3]).attrs.put({"unit": "m"})
        """
        change_attributes(self._session, self._key, encode_attributes(values), clears=True)

    def update(self, other: Any = (), /, **named: Any) -> None:
        """Set several attributes atomically: all of them, or none after an error.

        Args:
            other: A mapping, or pairs of keys and values.
            named: Further attributes.

        Raises:
            TypeError: JSON cannot hold a value, or a key is not a string.
            BadArgument: The attributes would exceed their limits.
            RegionSealed: The array is sealed.
            RegionNotFound: The array was deleted or replaced.

        >>> cluster.array("heights", data=[1, 2, 3]).attrs.update({"unit": "m"}, scale=2)
        """
        given = other.asdict() if isinstance(other, Attributes) else other
        change_attributes(self._session, self._key, encode_attributes(dict(given, **named)))

    def clear(self) -> None:
        """Atomically remove all attributes."""
        self.put({})

    def items(self) -> ItemsView[str, Any]:
        """The keys and values at this moment."""
        return self.asdict().items()

    def values(self) -> ValuesView[Any]:
        """The values at this moment."""
        return self.asdict().values()

    def __getitem__(self, key: str) -> Any:
        return decode_attribute(self._texts()[key])

    def __setitem__(self, key: str, value: Any) -> None:
        self.update({key: value})

    def __delitem__(self, key: str) -> None:
        if not _can_be_key(key):
            raise KeyError(key)
        change_attributes(self._session, self._key, {}, removed=[key])

    def __iter__(self) -> Iterator[str]:
        return iter(self._texts())

    def __len__(self) -> int:
        return len(self._texts())

    def __reduce__(self) -> tuple[object, ...]:
        """A copy or a pickle is a dict of the current values."""
        return dict, (self.asdict(),)

    def __repr__(self) -> str:
        return f"<Attributes of {self._key.name!r}: {self.asdict()}>"

    def _texts(self) -> dict[str, str]:
        return read_attributes(self._session, self._key)


def read_attributes(session: Session, key: RegionKey) -> dict[str, str]:
    """The JSON text of each attribute."""
    return session.ask(session.coordinator.attributes(key.name, key.region_id, key.created_at)).values


def change_attributes(
    session: Session, key: RegionKey, texts: Mapping[str, str], *, removed: Sequence[str] = (), clears: bool = False
) -> None:
    """Make one atomic change. An empty one sends no request. Raises KeyError if a name to remove is missing."""
    if not (texts or removed or clears):
        return
    body = AttributesBody(
        region_id=key.region_id, created_at=key.created_at, values=dict(texts), removed=list(removed), clears=clears
    )
    try:
        session.ask(session.coordinator.change_attributes(key.name, body))
    except InvalidField as error:
        if error.facts.get("field") == "removed":
            raise KeyError(*removed) from None
        raise BadArgument(error.message) from None


def _can_be_key(key: object) -> bool:
    """Whether a request can carry it. UTF-8 has no surrogates."""
    return isinstance(key, str) and len(key) <= ATTRIBUTES_BYTES_MAX and key.encode(errors="ignore").decode() == key
