"""The complete interface of uccl: every method takes uccl's keywords; those without a function here report failure."""

import inspect
import os
import struct
import subprocess
import sys
import weakref

import pytest

from tests.client.pairs import Buffer, Pair, item_of
from weft.client.transfers import uccl
from weft.client.transfers.uccl import Endpoint, FloatType, XferDesc, get_oob_ip, update_item
from weft.model.errors import BadArgument, NotSupported

# The methods that programs written for uccl call, with their keywords. Only `tag` is an addition.
CALLS = {
    "connect": ("remote_ip_addr", "remote_gpu_bdf", "remote_port"),
    "add_remote_endpoint": ("metadata_bytes",),
    "remove_remote_endpoint": ("conn_id",),
    "reg": ("ptr", "size", "floatType"),
    "regv": ("ptrs", "sizes"),
    "dereg": ("mr_id",),
    "read": ("conn_id", "mr_id", "ptr", "size", "meta"),
    "write_async": ("conn_id", "mr_id", "ptr", "size", "meta"),
    "readv": ("conn_id", "mr_id_v", "ptr_v", "size_v", "meta_blob_v", "num_iovs"),
    "writev_async": ("conn_id", "mr_id_v", "ptr_v", "size_v", "meta_blob_v", "num_iovs"),
    "send": ("conn_id", "mr_id", "ptr", "size"),
    "recv_async": ("conn_id", "mr_id", "ptr", "size"),
    "sendv": ("conn_id", "mr_id_v", "data_ptr_v", "size_v", "num_iovs"),
    "recvv_async": ("conn_id", "mr_id_v", "data_ptr_v", "size_v", "num_iovs"),
    "write_ipc": ("conn_id", "ptr", "size", "info"),
    "read_ipc_async": ("conn_id", "ptr", "size", "info"),
    "readv_ipc": ("conn_id", "ptr_v", "size_v", "info_v"),
    "writev_ipc_async": ("conn_id", "ptr_v", "size_v", "info_v"),
    "send_ipc": ("conn_id", "ptr", "size"),
    "recv_ipc_async": ("conn_id", "ptr", "size"),
    "advertise_ipc": ("conn_id", "ptr", "size"),
    "advertisev_ipc": ("conn_id", "ptr_v", "size_v"),
    "register_memory": ("tensor_list",),
    "deregister_memory": ("desc_list",),
    "get_serialized_descs": ("desc_list",),
    "deserialize_descs": ("serialized_bytes",),
    "transfer": ("conn_id", "op_name", "local_desc_list", "remote_desc_list"),
    "poll_async": ("transfer_id",),
    "conn_id_of_rank": ("rank",),
    "get_sock_fd": ("conn_id",),
    "queue_read_response": ("conn_id", "item"),
}


@pytest.mark.parametrize("name", CALLS)
def test_method_has_uccl_keywords(name: str) -> None:
    parameters = list(inspect.signature(getattr(Endpoint, name)).parameters)[1:]
    assert tuple(parameters[: len(CALLS[name])]) == CALLS[name]


def test_unsupported_methods_report_failure(pair: Pair) -> None:
    assert pair.other.conn_id_of_rank(0) == uccl.NOBODY == -1
    assert pair.other.get_sock_fd(pair.to_owner) == -1
    assert pair.other.connect_local(remote_gpu_idx=0) == (False, 0)
    assert pair.other.accept_local() == (False, "", 0)
    assert [kind.value for kind in FloatType] == [0, 1, 2, 3, 4, 5]


def test_stopped_accept_admits_no_peer(pair: Pair) -> None:
    assert pair.owner.stop_accept()
    assert pair.other.connect(
        "127.0.0.1", remote_gpu_idx=0, remote_port=uccl.parse_metadata(pair.owner.get_metadata())[1]
    )[0]
    assert pair.owner.accept() == (False, "", "", 0)


@pytest.mark.parametrize("port", [-1, 0, 65_536])
def test_connect_to_invalid_port_fails(pair: Pair, port: int) -> None:
    assert pair.other.connect("127.0.0.1", "", port) == (False, 0)


def test_endpoint_listens_at_outbound_address() -> None:
    with Endpoint(secret=b"tests", host=get_oob_ip()) as endpoint:
        assert uccl.parse_metadata(endpoint.get_metadata())[0] == get_oob_ip()


def test_advertise_accepts_all_argument_forms(pair: Pair) -> None:
    buffer = Buffer(bytes(100))
    _, mr = pair.owner.reg(ptr=buffer.ptr, size=buffer.size, floatType=FloatType.kFloat16)
    ok, item = pair.owner.advertise(mr_id=mr, ptr=buffer.ptr, size=100)
    assert ok
    for again in (
        pair.owner.advertise(mr, buffer.ptr, 100),
        pair.owner.advertise(pair.to_other, mr, buffer.ptr, 100),
        pair.owner.advertise(conn_id=pair.to_other, mr_id=mr, ptr=buffer.ptr, size=100),
        pair.owner.advertise(pair.to_other, mr, ptr=buffer.ptr, size=100),
    ):
        assert again == (True, item)
    row = ([mr, mr], [buffer.ptr, buffer.ptr + 50], [50, 50])
    ok, items = pair.owner.advertisev(*row)
    assert ok
    assert pair.owner.advertisev(pair.to_other, *row, 2) == (True, items)
    assert pair.owner.advertisev(mr_id_v=row[0], ptr_v=row[1], size_v=row[2], num_iovs=2) == (True, items)
    for wrong in ((mr, buffer.ptr), (1, 2, mr, buffer.ptr, 100)):
        with pytest.raises(BadArgument, match="mr_id, ptr, size"):
            pair.owner.advertise(*wrong)
    with pytest.raises(BadArgument, match="different lengths"):
        pair.owner.advertisev(*row, 3)


def test_ipc_methods_need_no_registration_number(pair: Pair) -> None:
    theirs, ours = Buffer(bytes(range(200))), Buffer(bytes(200))
    assert pair.owner.advertise_ipc(pair.to_other, theirs.ptr, 200) == (False, b""), (
        "unregistered memory was advertised"
    )
    _, around = pair.owner.reg(theirs.ptr, 200)
    ok, info = pair.owner.advertise_ipc(pair.to_other, theirs.ptr, 200)
    assert ok
    assert pair.owner.advertise(around, theirs.ptr, 200) == (True, info)
    assert pair.owner.advertise_ipc(pair.to_other, theirs.ptr, 201) == (False, b"")
    assert pair.owner.advertisev_ipc(pair.to_other, [theirs.ptr, theirs.ptr - 1], [10, 10]) == (False, [])
    assert pair.other.read_ipc(pair.to_owner, ours.ptr, 200, info)
    assert ours.content == theirs.content
    ours.memory[0:3] = b"abc"
    ok, transfer = pair.other.write_ipc_async(pair.to_owner, ours.ptr, 3, info)
    assert ok
    assert pair.succeeds(pair.other, transfer)
    ok, infos = pair.owner.advertisev_ipc(pair.to_other, [theirs.ptr + 100, theirs.ptr + 150], [50, 50])
    assert ok
    row = ([ours.ptr + 50, ours.ptr], [50, 50], infos)
    assert pair.other.writev_ipc(pair.to_owner, *row)
    assert theirs.content == b"abc" + bytes(range(3, 100)) + bytes(range(50, 100)) + b"abc" + bytes(range(3, 50))
    ok, transfer = pair.other.readv_ipc_async(pair.to_owner, *row)
    assert ok
    assert pair.succeeds(pair.other, transfer)
    ok, sent = pair.other.send_ipc_async(pair.to_owner, ours.ptr, 10)
    assert ok
    assert pair.owner.recv_ipc(pair.to_other, theirs.ptr, 10)
    assert pair.succeeds(pair.other, sent)
    ok, received = pair.owner.recv_ipc_async(pair.to_other, theirs.ptr, 10)
    assert ok
    assert pair.other.send_ipc(pair.to_owner, ours.ptr, 10)
    assert pair.succeeds(pair.owner, received)


@pytest.mark.parametrize("span", [(0, 10), (-8, 10), (8, 0), (8, -1)])
def test_invalid_memory_is_not_transferred(pair: Pair, span: tuple[int, int]) -> None:
    info = item_of(pair, Buffer(bytes(64)))
    assert not pair.other.read_ipc(pair.to_owner, *span, info)
    assert pair.other.write_ipc_async(pair.to_owner, *span, info) == (False, 0)
    assert not pair.other.send_ipc(pair.to_owner, *span)


def test_widened_item_is_refused_by_ipc_methods(pair: Pair) -> None:
    theirs, ours = Buffer(bytes(200)), Buffer(b"x" * 100)
    _, mr = pair.owner.reg(theirs.ptr, 200)
    _, info = pair.owner.advertise(mr, theirs.ptr + 50, 64)
    assert not pair.other.write_ipc(pair.to_owner, ours.ptr, 65, info)
    assert not pair.other.write_ipc(pair.to_owner, ours.ptr, 65, update_item(info, theirs.ptr + 50, 65))
    assert theirs.content == bytes(200)


def test_tensors_are_transferred_by_descriptors(pair: Pair) -> None:
    numpy = pytest.importorskip("numpy")
    theirs = [numpy.arange(1000, dtype="f4"), numpy.arange(10, dtype="i8"), bytearray(b"bytes")]
    ours = [numpy.zeros(1000, dtype="f4"), numpy.zeros(10, dtype="i8"), bytearray(5)]
    described = pair.owner.register_memory(theirs)
    assert [(one.addr, one.size) for one in described[:2]] == [
        (array.ctypes.data, array.nbytes) for array in theirs[:2]
    ]
    remote = pair.other.deserialize_descs(pair.owner.get_serialized_descs(described))
    assert remote == described
    local = pair.other.register_memory(ours)
    ok, transfer = pair.other.transfer(pair.to_owner, "read", local, remote)
    assert ok
    assert pair.succeeds(pair.other, transfer)
    assert (ours[0] == theirs[0]).all()
    assert (ours[1] == theirs[1]).all()
    assert ours[2] == theirs[2]
    ours[0][:] = 7
    ok, transfer = pair.other.transfer(pair.to_owner, "write", local[:1], remote[:1])
    assert ok
    assert pair.succeeds(pair.other, transfer)
    assert (theirs[0] == 7).all()
    pair.owner.deregister_memory(described)
    pair.owner.deregister_memory(described)
    ok, transfer = pair.other.transfer(pair.to_owner, "read", local, remote)
    assert ok
    assert not pair.succeeds(pair.other, transfer)
    pair.other.deregister_memory(local)
    assert pair.other.transfer(pair.to_owner, "read", local, remote) == (False, 0)
    assert pair.owner._endpoint.status().registrations == 0
    assert pair.owner._endpoint.status().adverts == 0


def test_tensors_are_registered_all_or_none(pair: Pair) -> None:
    class OnGpu:
        __cuda_array_interface__ = None

    assert pair.owner.register_memory([]) == []
    for bad, error in ((b"read-only", BadArgument), (4711, BadArgument), (OnGpu(), NotSupported)):
        with pytest.raises(error):
            pair.owner.register_memory([bytearray(10), bad])
        assert pair.owner._endpoint.status().registrations == 0


def test_invalid_tensor_transfers_are_not_started(pair: Pair) -> None:
    large, small = pair.other.register_memory([bytearray(100)]), pair.owner.register_memory([bytearray(10)])
    assert pair.other.transfer(pair.to_owner, "read", large, small) == (False, 0)
    assert pair.other.transfer(99, "read", large, small) == (False, 0)
    with pytest.raises(BadArgument, match='"read" or "write"'):
        pair.other.transfer(pair.to_owner, "copy", large, small)
    with pytest.raises(BadArgument, match="different lengths"):
        pair.other.transfer(pair.to_owner, "read", large, small * 2)
    forged = XferDesc(addr=0, size=10, mr_id=1, advert=b"nonsense")
    assert pair.other.transfer(pair.to_owner, "read", large, [forged]) == (False, 0)


@pytest.mark.parametrize(
    "data", [b"", b"\x91", b"\x91\xa3abc", b"nonsense", struct.pack("<Q", 7), b"\x91\x96\xff\x01\x01"]
)
def test_invalid_descriptors_are_refused(pair: Pair, data: bytes) -> None:
    with pytest.raises(BadArgument, match="not descriptors"):
        pair.other.deserialize_descs(data)


def test_tensor_lives_until_its_transfer_ends(pair: Pair) -> None:
    numpy = pytest.importorskip("numpy")
    described, tensor = pair.owner.register_memory([bytearray(100)]), numpy.zeros(100, dtype="u1")
    local, alive = pair.other.register_memory([tensor]), weakref.ref(tensor)
    memory = pair.other._memory_at(local[0].mr_id, local[0].addr, local[0].size)
    ok, transfer = pair.other.transfer(pair.to_owner, "read", local, described)
    assert ok
    pair.other.deregister_memory(local)
    del tensor
    assert alive() is not None
    assert pair.succeeds(pair.other, transfer)
    del memory
    pair.owner.deregister_memory(described)


def test_endpoint_needs_no_gpu() -> None:
    """Programs name their GPU in the first argument, also on machines without NVIDIA's driver."""
    program = "from weft.client.transfers.uccl import Endpoint; Endpoint(0).get_metadata()"
    environment = {**os.environ, "WEFT_CUDA_LIBRARY": "/nowhere/libcuda.so"}
    subprocess.run([sys.executable, "-c", program], env=environment, check=True)
