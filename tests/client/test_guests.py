"""What is known of a guest before anything starts: its memory, its name, and how much may be here."""

import contextlib
import os
import resource
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from weft.frontends.guest.control_socket import ControlSocket, GuestAnswer, GuestRequest, ask_guest
from weft.frontends.guest.memory import passing_bytes
from weft.frontends.guest.memory_file import MemoryFile
from weft.frontends.guest.qemu_arguments import memory_bytes
from weft.model.errors import BadArgument, Unreachable
from weft.runtime.memfd import create_memfd

MIB = 1 << 20


@pytest.mark.parametrize(
    ("arguments", "size_mib"),
    [
        ((), 128),
        (("-m", "64"), 64),
        (("-m", "2G", "-smp", "2"), 2048),
        (("-m", "size=512M"), 512),
        (("-m", "0.5G"), 512),
    ],
)
def test_memory_is_read_as_qemu_does(arguments: tuple[str, ...], size_mib: int) -> None:
    assert memory_bytes(arguments) == size_mib * MIB


@pytest.mark.parametrize(
    ("arguments", "answer"),
    [
        (("-m", "1G,slots=2,maxmem=4G"), "use -m 1G"),
        (("-m", "much"), "is not a size"),
        (("-machine", "pc,memory-backend=mine"), "remove it"),
        (("-mem-path", "/dev/hugepages"), "remove it"),
        (("-m", "1G", "-daemonize"), "in the background instead"),
    ],
)
def test_memory_that_cannot_be_served_is_refused(arguments: tuple[str, ...], answer: str) -> None:
    with pytest.raises(BadArgument, match=answer):
        memory_bytes(arguments)


def test_part_of_local_memory_is_for_pages_on_their_way() -> None:
    assert [passing_bytes(size * MIB) for size in (16, 64, 256, 8192)] == [8 * MIB, 8 * MIB, 32 * MIB, 64 * MIB]
    with pytest.raises(BadArgument, match=r"at least 16\.0 MiB"):
        passing_bytes(15 * MIB)


def test_name_of_running_guest_is_taken() -> None:
    with ControlSocket("taken-by-a-test"), pytest.raises(BadArgument, match="is already running on this machine"):
        ControlSocket("taken-by-a-test")
    with pytest.raises(Unreachable, match="no guest called 'taken-by-a-test' runs on this machine"):
        ask_guest("taken-by-a-test", GuestRequest(wanted="send"), 1.0)


def test_request_is_not_carried_out_after_its_user_has_given_up() -> None:
    with ControlSocket("slow-in-a-test") as control:
        with pytest.raises(Unreachable, match="did not respond"):
            ask_guest("slow-in-a-test", GuestRequest(wanted="send"), 0.001)
        with control.receive() as received:
            assert received is None


@pytest.fixture
def many_open_files() -> Iterator[None]:
    """New descriptors get numbers above 1,023."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limits[1] < 2048:
        pytest.skip("needs a hard `ulimit -n` of 2,048")
    with contextlib.ExitStack() as stack:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        descriptor = 0
        while descriptor < 1023:
            descriptor = os.open(os.devnull, os.O_RDONLY)
            stack.callback(os.close, descriptor)
        yield


@pytest.mark.usefixtures("many_open_files")
def test_request_is_answered_in_a_process_with_many_open_files() -> None:
    with ControlSocket("crowded-in-a-test") as control, ThreadPoolExecutor(1) as threads:
        answer = threads.submit(ask_guest, "crowded-in-a-test", GuestRequest(wanted="send"), 10.0)
        with control.receive() as received:
            assert received is not None
            received.answer(GuestAnswer(text="sent"))
        assert answer.result().text == "sent"


@contextlib.contextmanager
def process_with_file(user: int) -> Iterator[int]:
    """A process of a user that has a file called as that of copies."""
    ready, has_file = os.pipe()
    ends, end = os.pipe()
    process = os.fork()
    if process == 0:
        os.close(end)
        os.setuid(user)
        os.truncate(create_memfd("weft-copies-a-test"), 4096)
        os.write(has_file, b"!")
        os.read(ends, 1)
        os._exit(0)
    os.read(ready, 1)
    yield process
    for descriptor in (end, ends, ready, has_file):
        os.close(descriptor)
    os.waitpid(process, 0)


@pytest.mark.parametrize(
    ("user", "is_shared"),
    [
        (os.geteuid(), True),
        pytest.param(65534, False, marks=pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another")),
    ],
)
def test_copies_share_memory_only_with_those_of_the_same_user(user: int, is_shared: bool) -> None:
    with process_with_file(user) as other, MemoryFile.in_common("a-test", 4096, lambda: [other]) as file:
        if not is_shared and not os.access(f"/proc/{other}/exe", os.F_OK):
            pytest.skip("needs CAP_SYS_PTRACE to see the files of another user's process")
        inodes = set()
        for path in Path(f"/proc/{other}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                inodes.add(path.stat().st_ino)
        assert (file.path.stat().st_ino in inodes) == is_shared
