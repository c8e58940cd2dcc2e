"""DLPack tensors in transfers: from NumPy, from older producers, and of types unknown to NumPy."""

import ctypes
import gc
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pytest

from weft.dataplane.buffers import memory_of
from weft.dataplane.dlpack import dlpack_memory
from weft.dataplane.endpoint import Endpoint, Peer
from weft.model.errors import BadArgument, NotSupported

SECRET = b"the secret of these tests"
_new = ctypes.pythonapi.PyCapsule_New
_new.restype, _new.argtypes = ctypes.py_object, (ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p)


class DlpackOnly:
    """An array that offers only DLPack."""

    def __init__(self, array: Any) -> None:
        self.array = array

    def __dlpack__(self, *, max_version: tuple[int, int] | None = None) -> Any:
        return self.array.__dlpack__(max_version=max_version)

    def __dlpack_device__(self) -> tuple[int, int]:
        return (1, 0)


class UnversionedDlpack(DlpackOnly):
    """The same with DLPack's older, unversioned interface."""

    def __dlpack__(self, stream: int | None = None) -> Any:  # type: ignore[override]
        return self.array.__dlpack__()


class RawTensor:
    """A tensor built field by field after dlpack.h, for cases that NumPy does not produce."""

    def __init__(
        self,
        content: bytearray,
        shape: Sequence[int],
        strides: Sequence[int] | None = None,
        *,
        bits: int = 8,
        lanes: int = 1,
        device: int = 1,
        offset: int = 0,
        major: int | None = None,
        flags: int = 0,
    ) -> None:
        self.content, self.device = content, device
        base = ctypes.addressof((ctypes.c_char * len(content)).from_buffer(content))
        self._shape = (ctypes.c_int64 * len(shape))(*shape)
        self._strides = None if strides is None else (ctypes.c_int64 * len(strides))(*strides)
        at = 0 if self._strides is None else ctypes.addressof(self._strides)
        # Type code 4 is bfloat.
        tensor = b"".join(
            [
                base.to_bytes(8, "little"),
                device.to_bytes(4, "little"),
                bytes(4),
                len(shape).to_bytes(4, "little"),
                bytes([4, bits]),
                lanes.to_bytes(2, "little"),
                ctypes.addressof(self._shape).to_bytes(8, "little"),
                at.to_bytes(8, "little"),
                offset.to_bytes(8, "little"),
            ]
        )
        self._name = b"dltensor" if major is None else b"dltensor_versioned"
        head = b"" if major is None else major.to_bytes(4, "little") + bytes(20) + flags.to_bytes(8, "little")
        self._record = ctypes.create_string_buffer(head + tensor)

    def __dlpack__(self, *, max_version: tuple[int, int] | None = None) -> Any:
        return _new(ctypes.addressof(self._record), self._name, None)

    def __dlpack_device__(self) -> tuple[int, int]:
        return (self.device, 0)


@pytest.fixture
def connection() -> Iterator[tuple[Endpoint, Peer, Peer]]:
    with Endpoint.listen(secret=SECRET, name="owner") as owner, Endpoint.listen(secret=SECRET, name="other") as other:
        to_owner = other.connect(owner.metadata)
        to_other = owner.accept(timeout=2)
        assert to_other is not None
        yield owner, to_owner, to_other


@pytest.mark.parametrize("made", [DlpackOnly, UnversionedDlpack])
def test_transfers_of_dlpack_tensors(connection: tuple[Endpoint, Peer, Peer], made: type[DlpackOnly]) -> None:
    owner, to_owner, to_other = connection
    theirs, ours = made(np.arange(24, dtype=np.float32).reshape(4, 6)), made(np.zeros((4, 6), np.float32))
    with owner.register(theirs) as registered:
        advert = registered.advertise()
        assert advert.size_bytes == 96
        assert to_owner.read_now(advert, ours) == 96
        assert (ours.array == theirs.array).all()
        to_owner.write(advert, made(np.full((4, 6), 7, np.float32))).wait()
        assert (theirs.array == 7).all()
        into = made(np.zeros((6,), np.float32))
        assert to_owner.readv_now([(advert, 24, into)]) == 24
        assert (into.array == 7).all()
    received = to_other.recv(ours, tag=3)
    to_owner.send(made(np.full((4, 6), 9, np.float32)), tag=3).wait()
    assert received.wait() == 96
    assert (ours.array == 9).all()


@pytest.mark.parametrize("major", [None, 1])
def test_types_unknown_to_numpy_are_transferred(connection: tuple[Endpoint, Peer, Peer], major: int | None) -> None:
    owner, to_owner, _ = connection
    content = bytearray(range(64))
    with owner.register(RawTensor(content, (2, 8), bits=16, offset=32, major=major)) as registered:
        into = RawTensor(bytearray(32), (16,), bits=16, major=major)
        assert to_owner.read_now(registered.advertise(), into) == 32
        assert into.content == content[32:]


def test_read_only_tensor_is_not_writable(
    connection: tuple[Endpoint, Peer, Peer],
) -> None:
    owner, to_owner, _ = connection
    constant = RawTensor(bytearray(b"constant"), (8,), major=1, flags=1)
    with owner.register(constant) as registered:
        with pytest.raises(BadArgument, match="read-only"):
            registered.advertise()
        into = bytearray(8)
        to_owner.read_now(registered.advertise(writable=False), into)
        assert into == b"constant"
        with pytest.raises(BadArgument, match="read-only"):
            to_owner.read_now(registered.advertise(writable=False), constant)


@pytest.mark.parametrize(
    ("shape", "strides"),
    [((2, 3), (3, 1)), ((2, 3), None), ((1, 6), (99, 1)), ((6, 1, 1), (1, 5, 5)), ((), None)],
)
def test_contiguous_tensor_is_accepted(shape: Sequence[int], strides: Sequence[int] | None) -> None:
    size = int(np.prod(shape))
    assert bytes(memoryview(dlpack_memory(RawTensor(bytearray(b"abcdef"), shape, strides)))) == b"abcdef"[:size]


@pytest.mark.parametrize("strides", [(1, 2), (4, 1), (-3, 1), (0, 1)])
def test_non_contiguous_tensor_is_refused_with_remedy(strides: Sequence[int]) -> None:
    with pytest.raises(BadArgument, match=r"contiguous\(\)"):
        dlpack_memory(RawTensor(bytearray(16), (2, 3), strides))


def test_unsupported_tensor_is_refused() -> None:
    with pytest.raises(NotSupported, match=r"DLPack type 2.*tensor\.cpu\(\)"):
        dlpack_memory(RawTensor(bytearray(8), (8,), device=2))
    with pytest.raises(BadArgument, match=r"DLPack 9\.0"):
        dlpack_memory(RawTensor(bytearray(8), (8,), major=9))
    with pytest.raises(BadArgument, match="not a whole number of bytes"):
        dlpack_memory(RawTensor(bytearray(8), (3,), bits=4))

    class Refusing(DlpackOnly):
        def __dlpack__(self, *, max_version: tuple[int, int] | None = None) -> Any:
            raise BufferError("it requires a gradient")

    with pytest.raises(BadArgument, match="it requires a gradient"):
        dlpack_memory(Refusing(None))

    class Invalid(DlpackOnly):
        def __dlpack__(self, *, max_version: tuple[int, int] | None = None) -> Any:
            return b"a tensor"

    with pytest.raises(BadArgument, match="returned bytes"):
        dlpack_memory(Invalid(None))


def test_pinned_memory_is_host_memory() -> None:
    assert bytes(memoryview(dlpack_memory(RawTensor(bytearray(b"pinned"), (6,), device=3)))) == b"pinned"


def test_empty_tensor_cannot_be_registered(connection: tuple[Endpoint, Peer, Peer]) -> None:
    with pytest.raises(BadArgument, match="at least one byte"):
        connection[0].register(RawTensor(bytearray(1), (0, 5), (7, 1)))


def test_registered_tensor_lives_until_release(connection: tuple[Endpoint, Peer, Peer]) -> None:
    freed: list[str] = []

    class Memory(bytearray):
        def __del__(self) -> None:
            freed.append("back")

    array = np.frombuffer(Memory(b"here"), np.uint8)
    registered = connection[0].register(DlpackOnly(array))
    del array
    gc.collect()
    advert, into = registered.advertise(), bytearray(4)
    connection[1].read_now(advert, into)
    assert (into, freed) == (b"here", [])
    registered.release()
    gc.collect()
    assert freed == ["back"]


def test_torch_tensors_are_transferred(connection: tuple[Endpoint, Peer, Peer]) -> None:
    torch = pytest.importorskip("torch", reason="torch is not installed; NumPy's tensors stand in for its")
    owner, to_owner, _ = connection
    for kind in (torch.bfloat16, torch.float8_e4m3fn, torch.float32, torch.int64, torch.bool):
        theirs, ours = torch.ones(4, 8, dtype=torch.float32).to(kind), torch.zeros(4, 8).to(kind)
        with owner.register(theirs) as registered:
            assert to_owner.read_now(registered.advertise(), ours) == theirs.nbytes
        assert ours.to(torch.float32).equal(torch.ones(4, 8))
    with pytest.raises(BadArgument, match="contiguous"):
        owner.register(torch.zeros(4, 8).t())
    with pytest.raises(BadArgument, match="detach"):
        owner.register(torch.nn.Parameter(torch.zeros(3)))


@pytest.mark.parametrize(
    "content",
    [
        np.array(["2024-02-29", "2025-03-01"], "M8[ns]"),
        np.array([1, 2], "m8[s]"),
        np.zeros(2, [("at", "M8[s]"), ("value", "f8")]),
        np.asfortranarray(np.ones((2, 3), "M8[s]")),
    ],
    ids=["dates", "durations", "records", "by columns"],
)
def test_arrays_of_dates_are_accepted(content: np.ndarray) -> None:
    assert bytes(memoryview(memory_of(content))) == content.tobytes(order="A")


def test_tensor_that_exports_copy_is_refused() -> None:
    class Copying:
        def __dlpack_device__(self) -> tuple[int, int]:
            return 1, 0

        def __dlpack__(self, *, copy: bool | None = None, max_version: tuple[int, int] | None = None) -> object:
            return np.zeros(8, "u1").__dlpack__(max_version=max_version, copy=True)

    with pytest.raises(BadArgument, match="only a copy"):
        memory_of(Copying())


@pytest.mark.parametrize(("flags", "size_bytes"), [(0, 4), (4, 8)], ids=["packed", "padded"])
def test_four_bit_elements_may_be_padded_to_bytes(flags: int, size_bytes: int) -> None:
    tensor = RawTensor(bytearray(8), (8,), bits=4, major=1, flags=flags)
    assert len(memoryview(memory_of(tensor))) == size_bytes


def test_parameter_with_gradient_is_refused() -> None:
    class Parameter:
        @property
        def __cuda_array_interface__(self) -> dict[str, object]:
            raise RuntimeError("it requires grad: use var.detach()")

    with pytest.raises(BadArgument, match=r"use var\.detach"):
        memory_of(Parameter())
