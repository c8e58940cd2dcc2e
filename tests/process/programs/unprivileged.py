"""Uses a region without the privilege for faults of system calls. Its last call fails with EFAULT, uncaught."""

import copy
import errno
import json
import os
import pickle
import sys
import tempfile

import numpy
from numpy import fromfile

import weft

PAGE = 4096


def pass_pages_to_the_kernel(memory: weft.Attachment) -> None:
    with memory.buffer as buffer, buffer[PAGE : 2 * PAGE] as page:
        buffer[0] = 1
        print("touched")
        source = os.open(__file__, os.O_RDONLY)
        try:
            os.preadv(source, [page], 0)
        except OSError as error:
            print(errno.errorcode[error.errno or 0])
        memory.prefetch(PAGE, PAGE)
        if os.preadv(source, [page], 0) > 0:
            print("prefetched")


def make_arrays(memory: weft.Attachment) -> None:
    numbers = numpy.arange(1 << 18)
    with tempfile.NamedTemporaryFile(suffix=".npy") as saved, tempfile.NamedTemporaryFile() as raw:
        numpy.save(saved.name, numbers)
        numbers.tofile(raw.name)
        with memory.arrays():
            loaded = [numpy.load(saved.name), numpy.fromfile(raw.name, "i8"), fromfile(raw.name, "i8")]
    assert all((array == numbers).all() for array in loaded)
    assert memory.stats().resident_bytes >= 3 * numbers.nbytes
    print("loaded")


def compute(memory: weft.Attachment) -> None:
    table = memory.numpy("f8", shape=(8, 8))
    table[:] = 2
    table += 1
    assert json.dumps([table.sum(), round(table.mean(), 1), table.std()]) == "[192.0, 3.0, 0.0]"
    assert {table.max(): 1} == {3.0: 1}
    derived = (
        *(table * 2, table.sum(0), table @ table, table.copy(), table[[1, 2]], table[table > 0], table.astype("f4")),
        *(table.T.ravel(), table.argmax(1), table.cumsum(), table.round(), numpy.sort(table), numpy.zeros_like(table)),
        *(copy.deepcopy(table), pickle.loads(pickle.dumps(table, protocol=5))),
    )
    assert [type(one) for one in derived] == [numpy.ndarray] * len(derived)
    print("plain")


def save(memory: weft.Attachment) -> None:
    """The array is larger than the local budget."""
    table = memory.numpy("u8").reshape(-1, 512)
    table[:] = numpy.arange(len(table))[:, None]
    for view in (table, table.T, table[8:], table[::3]):
        memory.forget()
        with tempfile.TemporaryFile() as file:
            numpy.save(file, view)
            file.seek(0)
            assert (numpy.load(file) == view).all()
    print("saved")


with weft.connect() as cluster:
    for step in (pass_pages_to_the_kernel, make_arrays, compute, save):
        region = cluster.region(step.__name__, size="12MiB", temporary=True)
        with region.attach("exclusive", local="8MiB") as attached:
            step(attached)
    print("end of the quiet part", file=sys.stderr, flush=True)
    os.preadv(os.open(__file__, os.O_RDONLY), [cluster.region("last", size="2MiB").attach("exclusive").buffer], 0)
