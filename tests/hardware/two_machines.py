"""Moves bytes between two machines by RDMA, removes a device meanwhile, and checks every byte.

    python -m tests.hardware.two_machines 1      at 10.77.0.1: the coordinator, a lender, a buffer and a pager's pages
    python -m tests.hardware.two_machines 2      at 10.77.0.2: reads and writes them

Emulated machines are slow enough to miss a device's deadlines, and Weft then uses TCP for a while. So each step goes on
until enough bytes have come by RDMA.
"""

import hashlib
import itertools
import mmap
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import weft
from weft.dataplane.rdma import report_rdma

URL = "http://10.77.0.1:8080"
LENDER = "weft.agent --name one --lend 16MiB --objects none --host 10.77.0.1"
PAGE, PAGES, BLOCK = 4096, 16_384, 64 << 10
DISCARDED = PAGES - 1
"""The page that its owner replaces while a device has it pinned."""
FOUND = range(PAGES // 2, PAGES * 3 // 4)
"""The pages whose owner only the directory knows."""
TIMEOUT_S = 300


def content(seed: object, size_bytes: int = PAGE) -> bytes:
    return hashlib.sha256(str(seed).encode()).digest() * (size_bytes // 32)


def until[T](what: str, attempt: Callable[[], T]) -> T:
    """Repeat an attempt until its result is true. What the other machine has not started yet counts as false."""
    ends_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < ends_s:
        try:
            if result := attempt():
                return result
        except weft.errors.ClusterNotFound, weft.errors.EndpointNotFound, weft.errors.CapacityExceeded:
            time.sleep(1)
    raise TimeoutError(f"{what} did not happen in {TIMEOUT_S} s; {report_rdma()}")


def messages(member: weft.Member) -> Iterator[weft.Notification]:
    while True:
        yield from until("a message", lambda: member.endpoint.notifications(timeout=1))


def own() -> None:
    def start(server: str) -> "subprocess.Popen[bytes]":
        return subprocess.Popen([sys.executable, "-m", *server.split()], stdin=subprocess.DEVNULL)

    os.environ["WEFT_ENCRYPTION"] = "off"  # An encrypted cluster does not choose RDMA by itself.
    start("weft.coordinator --host 10.77.0.1")
    lender = start(LENDER)
    with weft.Client(timeout=TIMEOUT_S) as client:
        until("the lender's start", lambda: time.sleep(1) or client.list_endpoints().endpoints)
        for node_id in (0, 1):
            client.register_node(
                node_id=node_id, hostname="pager", ip_address="10.77.0.1", cpu_count=1, memory_mb=64, status="active"
            )
    pages = mmap.mmap(-1, PAGES * PAGE, flags=mmap.MAP_PRIVATE)
    pages.write(b"".join(content(page) for page in range(PAGES)))
    with (
        weft.start_pager(pages, len(pages), 1, 2, URL, sharing="first-touch"),
        weft.connect(timeout=TIMEOUT_S).join("owner") as member,
        member.endpoint.register(bytearray(BLOCK)) as buffer,
    ):
        peer = until("the reader's start", lambda: member.accept(timeout=1))
        peer.notify(b"advert", buffer.advertise().encode()).wait()
        for message in messages(member):
            if message.name == b"discard":
                pages.madvise(mmap.MADV_DONTNEED, DISCARDED * PAGE, PAGE)
                pages[DISCARDED * PAGE :] = content("new")
            elif message.name == b"restart":
                start(f"{LENDER} --replace")
                assert lender.wait(TIMEOUT_S) == 0
            elif message.name == b"remove":
                # The command ends only when all programs have closed the device.
                removal = subprocess.Popen(["ip", "link", "delete", "adapter"])
                until("the removal", lambda: time.sleep(0.1) or not Path("/sys/class/net/adapter").exists())
            elif message.name == b"end":
                assert removal.wait(TIMEOUT_S) == 0
                print("every program has closed the removed device")
            peer.notify(b"done").wait()
            if message.name == b"end":
                return


def rdma_bytes() -> int:
    report = report_rdma()
    assert report is not None, "this machine has no RDMA device"
    for sentence in report["said"]:
        print("   ", sentence)
    return int(report["read_bytes"] + report["written_bytes"])


def by_rdma(what: str, step: Callable[[], None], bytes_min: int) -> None:
    before, began_s = rdma_bytes(), time.monotonic()
    until(f"{what} by RDMA", lambda: step() or rdma_bytes() - before >= bytes_min)
    print(f"{what}: {rdma_bytes() - before} bytes by RDMA in {time.monotonic() - began_s:.0f} s, all right")


def remove_under_load(steps: Sequence[Callable[[], None]], remove: Callable[[], None]) -> None:
    counts, is_running = dict.fromkeys(steps, 0), True

    def load(step: Callable[[], None]) -> None:
        while is_running:
            step()
            counts[step] += 1
            time.sleep(0.1)

    def go_on(count: int) -> None:
        goals = {step: done + count for step, done in counts.items()}
        until(
            "progress",
            lambda: (
                time.sleep(0.2)
                or any(one.done() for one in loads)
                or all(counts[step] >= goals[step] for step in steps)
            ),
        )

    with ThreadPoolExecutor(len(steps)) as threads:
        loads = [threads.submit(load, step) for step in steps]
        try:
            by_rdma("all of them at once", lambda: go_on(3), 4 * BLOCK)
            remove()
            go_on(10)
            by_then = rdma_bytes()
            go_on(10)
            assert rdma_bytes() == by_then, "bytes come by a device that was removed"
        finally:
            is_running = False
        for one in loads:
            one.result()
    with weft.Client(timeout=TIMEOUT_S) as client:
        records = partial(map, client.get_endpoint, ("one", "owner", "1"))
        until("new records", lambda: time.sleep(1) or {record.transport_type for record in records()} == {"tcp"})
    print(f"machine 1 lost its device under load: {sum(counts.values())} rounds, all right")


def is_first_off() -> bool:
    with socket.socket() as probe:
        probe.settimeout(5)
        return probe.connect_ex(("10.77.0.1", 8080)) != 0


def use() -> None:
    cluster = weft.connect(timeout=TIMEOUT_S)
    member = until("the cluster's start", lambda: cluster.join("reader"))
    peer, inbox = until("the owner's start", lambda: member.peer("owner")), messages(member)
    advert = weft.Advert(next(inbox).content)
    region = until("the lender's start", lambda: cluster.region("pages", size="2MiB"))
    memory = region.attach("exclusive", fault_timeout=60)
    array = cluster.array("rows", (8, BLOCK), "u1")
    pages = mmap.mmap(-1, PAGES * PAGE, flags=mmap.MAP_PRIVATE)
    pager = weft.start_pager(pages, len(pages), 0, 2, URL, sharing="first-touch")
    for page in itertools.chain(range(FOUND.start), range(FOUND.stop, PAGES)):
        pager.set_owner(page, weft.Remote(1))
    rounds, upwards, downwards = itertools.count(), iter(range(FOUND.start)), iter(range(DISCARDED - 1, FOUND.stop, -1))
    found = iter(FOUND)

    def ask(order: bytes) -> None:
        peer.notify(order).wait()
        assert next(inbox).name == b"done"

    def use_buffer() -> None:
        written, read = content(next(rounds), BLOCK), bytearray(BLOCK)
        peer.write_now(advert, written)
        peer.read_now(advert, read)
        assert read == written, "a buffer is wrong"

    def use_region() -> None:
        number = next(rounds)
        offset, written = number % 32 * BLOCK, content(number, BLOCK)
        memory.write(offset, written)
        memory.flush()
        assert memory.read(offset, BLOCK) == written, "a region is wrong"

    def use_array() -> None:
        number = next(rounds)
        array[number % 8] = written = memoryview(content(number, BLOCK))
        assert array[number % 8].tobytes() == written, "an array is wrong"

    def use_pager(order: Iterator[int] = upwards) -> None:
        page = next(order)
        assert pages[page * PAGE : (page + 1) * PAGE] == content(page), f"page {page} is wrong"

    def use_directory() -> None:
        time.sleep(0.1)
        use_pager(found)

    by_rdma("a buffer", use_buffer, 8 * BLOCK)
    by_rdma("a region", use_region, 8 * BLOCK)
    by_rdma("an array", use_array, 8 * BLOCK)
    before = array[:].tobytes(), memory.read(0, 32 * BLOCK)
    ask(b"restart")
    assert (array[:].tobytes(), memory.read(0, 32 * BLOCK)) == before, "the lender's restart has changed its memory"
    by_rdma("a region after its lender's restart", use_region, 8 * BLOCK)
    by_rdma("an array after its lender's restart", use_array, 8 * BLOCK)
    by_rdma("start_pager", lambda: use_pager(downwards), 32 * PAGE)
    ask(b"discard")
    assert pages[DISCARDED * PAGE :] == content("new"), "a discarded page was read"
    print("a page that its owner discarded and wrote again has its new bytes")
    by_rdma("start_pager again", use_pager, 32 * PAGE)
    by_rdma("pages that the directory finds", use_directory, 32 * PAGE)

    remove_under_load((use_buffer, use_region, use_array, use_pager, use_directory), lambda: ask(b"remove"))
    ask(b"end")
    # The owner waits until its last message is acknowledged, so this machine must stay on until then.
    until("the other machine's end", lambda: time.sleep(1) or is_first_off())
    sys.stdout.flush()
    os._exit(0)  # There is no coordinator left to leave.


if __name__ == "__main__":
    os.environ |= {"WEFT_SECRET": "a secret for two guests alone, of enough letters", "WEFT_COORDINATOR": URL}
    {"1": own, "2": use}[sys.argv[1]]()
