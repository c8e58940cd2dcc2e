"""Pagers that share a range: owners, coherence, and members that join, stop, hang and die."""

import itertools
import mmap
import os
import secrets
import signal
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import httpx
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, Pool
from tests.process.pager.members import SIGBUS, Member, arguments, skip_if_unsupported, together
from tests.process.pager.test_pager import register, rust_example
from weft.model.errors import BadArgument, NotSupported

pytestmark = pytest.mark.process

MODES = ("first-touch", "coherent")
MAP_NORESERVE, MAP_HUGETLB = 0x4000, 0x40000
KERNELS = ("", "after-5.10", "userfaultfd")
OTHER_MODES = 'sharing="first-touch" or "off"'
SPARSE = mmap.MAP_PRIVATE | MAP_NORESERVE
HUGE = {"size_bytes": 8 << 20, "flags": mmap.MAP_PRIVATE | MAP_HUGETLB}
Start = Callable[..., list[Member]]


@pytest.fixture
def start(pool: Pool, library: Path) -> Iterator[Start]:
    """Starts these nodes of a new range, in this order. Without a mode, their pagers are not started."""
    name, started = secrets.token_hex(4), set()

    def start(sharing: str | None, *nodes: int, hidden: str = "", slot=None, outage="", **memory: int) -> list[Member]:
        settings = {"WEFT_PAGER_RANGE": name} | ({"WEFT_HIDE_KERNEL_FEATURES": hidden} if hidden else {})
        settings |= {"WEFT_PAGER_OUTAGE_TIMEOUT": outage} | (slot or {})
        started.update(nodes)
        total = max(4, len(nodes))
        members = [
            Member(pool.run("range_member", *arguments(library, node, total, **memory), **settings)) for node in nodes
        ]
        for member in members if sharing else ():
            failure = member(f"start(sharing={sharing!r})")
            skip_if_unsupported(failure)
            assert failure is None
        return members

    yield start
    for node in started.union(range(4)):
        httpx.delete(f"{pool.url}/nodes/{node}")


@pytest.fixture
def huge_pages() -> Iterator[None]:
    setting = Path("/proc/sys/vm/nr_hugepages")
    if not os.access(setting, os.W_OK):
        pytest.skip("it needs root to reserve huge pages")
    before = int(setting.read_text())
    setting.write_text(str(before + 12))
    try:
        if int(setting.read_text()) < before + 12:
            pytest.skip("this machine cannot reserve 24 MiB of huge pages")
        yield
    finally:
        setting.write_text(str(before))


@pytest.mark.parametrize("hidden", ["", "userfaultfd"])
def test_first_write_claims_a_page_for_all_nodes(start: Start, hidden: str) -> None:
    first, second, third = members = start("first-touch", 0, 1, 2, hidden=hidden)
    assert second("add(7, 1), pager.get_owner(1) == weft.Local()") == ([7], True)
    assert first("read(1), pager.get_owner(1).node_id, pager.stats().remote_faults") == ([7], 1, 1)
    # A copy is private, and so is a second writer's page.
    assert (second("add(1, 1)"), first("add(10, 1)"), third("read(1)")) == ([8], [17], [8])
    # Reading claims nothing, although no fault reports the write that follows it.
    assert (first("read(20), pager.get_owner(20) == weft.Unknown()"), second("read(20)")) == (([0], True), [0])
    assert (second("add(3, 20)"), third("read(20), pager.get_owner(20).node_id")) == ([3], ([3], 1))
    # Neither do the pages that a scan takes ahead.
    first("add(1, *range(100, 200))")
    assert (second("add(2, 200)"), third("read(199, 200, 201)")) == ([2], [1, 2, 0])
    assert sum(together(members, "sum(map(pager.claim_page, range(300, 364)))")) == 64


@pytest.mark.parametrize("hidden", KERNELS)
def test_coherent_pages_lose_no_increment(start: Start, hidden: str) -> None:
    members = start("coherent", 0, 1, 2, hidden=hidden)
    count = sum(together(members, "increment(5, turns=30, threads=2)"))
    assert together(members, "read(5)") == [[count]] * 3
    assert sum(together(members, "call('race', 100, 300)")) == 300


@pytest.mark.parametrize("hidden", KERNELS)
@pytest.mark.parametrize("flags", [mmap.MAP_PRIVATE, mmap.MAP_SHARED])
def test_reads_see_the_last_write_by_default(start: Start, flags: int, hidden: str) -> None:
    first, second = members = start(None, 0, 1, hidden=hidden, flags=flags)
    # Content from before the start is shared, and a page that was only read is none.
    assert (first("add(9, 50), read(51), start()"), second("read(50, 51), start()")) == (
        ([9], [0], None),
        ([0, 0], None),
    )
    assert (first("add(1, 0)"), second("read(0, 1)"), first("add(1, 0, 1, 2)")) == ([1], [1, 0], [2, 1, 1])
    assert (second("add(1, 1, 2)"), first("add(1, 51)")) == ([2, 2], [1])
    assert together(members, "read(0, 1, 2, 50, 51)") == [[2, 2, 2, 9, 1]] * 2
    assert second("pager.stop(), add(1, 0, 100)") == (None, [3, 1])


def test_set_owner_must_agree_with_a_coherent_range(start: Start) -> None:
    first, second = start("coherent", 0, 1)
    assert second("add(7, 1), pager.set_owner(1, weft.Local()), pager.set_owner(2, weft.Local())") == ([7], None, None)
    assert first("[pager.set_owner(page, weft.Remote(1)) for page in (1, 2, 3)]") == [None] * 3
    assert (second("add(8, 3)"), first("read(1, 2, 3)")) == ([8], [7, 0, 8])
    assert (second("add(1, 1)"), first("read(1)")) == ([8], [8])
    for call, reason in (
        ("2, weft.Local()", "belongs to node 1"),
        ("1, weft.Remote(2)", "belongs to node 1"),
        ("9, weft.Remote(2)", "has not joined"),
    ):
        refusal = first(f"pager.set_owner({call})")
        assert reason in refusal
        assert OTHER_MODES in refusal


def test_discarding_a_coherent_page_is_refused_without_userfaultfd(start: Start) -> None:
    first, second = start("coherent", 0, 1, hidden="userfaultfd")
    assert (first("add(7, 0)"), second("read(0)")) == ([7], [7])
    assert second("ctypes.CDLL(None).madvise(ctypes.c_void_p(base), PAGE, mmap.MADV_DONTNEED), read(0)") == (-1, [7])


def test_scattered_read_only_pages_fit_the_limit_on_mappings(start: Start) -> None:
    pages = int(Path("/proc/sys/vm/max_map_count").read_text()) + 2_000
    if pages > 70_000:
        pytest.skip("vm.max_map_count is too high to reach")
    (member,) = start("coherent", 0, hidden="userfaultfd", size_bytes=pages * 4096)
    assert member(f"sum(read(*range({pages}))), sum(add(1, *range(0, {pages - 1}, 2)))", 300) == (0, pages // 2)
    assert member("add(1, 0, 1, 2, 3)") == [2, 1, 2, 1]


@pytest.mark.parametrize("hidden", KERNELS)
def test_direct_read_into_a_recalled_page_arrives(start: Start, tmp_path: Path, hidden: str) -> None:
    if os.geteuid() and Path("/proc/sys/vm/unprivileged_userfaultfd").read_text() == "0\n":
        pytest.skip("a system call cannot fault without the privilege")
    (tmp_path / "blocks").write_bytes(b"".join(number.to_bytes(8, "little") * 512 for number in range(1, 501)))
    try:
        os.close(os.open(tmp_path / "blocks", os.O_RDONLY | os.O_DIRECT))
    except OSError:
        pytest.skip("this file system has no O_DIRECT")
    reader, writer = start("coherent", 0, 1, hidden=hidden)
    reader.child.say("all(read(3)[0] >= 0 for _ in iter(lambda: read(3), [500]))")
    assert writer(f"read_directly({str(tmp_path / 'blocks')!r}, 3, 500)") == 0
    assert reader.result() is True
    assert writer("pager.stats().remote_faults") > 1


def test_locking_pages_during_invalidations_loses_nothing(start: Start) -> None:
    members = start("coherent", 0, 1)
    members[0]("threading.Thread(target=lock_and_unlock, args=(16,), daemon=True).start()")
    together(members, "all(read(*range(16)) and add(1, *range(16)) and not os.sched_yield() for _ in range(600))")
    assert together(members, "read(*range(16))") == [[1200] * 16] * 2


def test_discarding_a_coherent_page_writes_zeros(start: Start) -> None:
    first, second = start("coherent", 0, 1)
    assert (first("add(1, 1, 3, 5)"), second("read(1), add(1, 5)")) == ([1, 1, 1], ([1], [2]))
    assert second("memory.madvise(mmap.MADV_DONTNEED, 0, 6 * PAGE), read(1, 5)") == (None, [0, 0])
    wait_until(lambda: first("read(1, 3, 5)") == [0, 0, 0])


@pytest.mark.parametrize("sharing", MODES)
def test_pages_outlive_the_members_that_stop(start: Start, sharing: str) -> None:
    manager, second = start(sharing, 0, 1)
    manager("add(1, *range(600))")
    second("add(2, 700)")
    (late,) = start(sharing, 2)
    assert manager("pager.stop(), read(0, 700, 800)") == (None, [1, SIGBUS, 0])
    if sharing == "first-touch":
        assert late("pager.set_owner(5, pager.get_owner(5)), read(5)") == (None, [1])
    # This one exits without `stop`.
    second.child.process.stdin.close()
    assert second.child.wait(DEADLINE_S) == 0
    assert late("sum(read(*range(600))), read(700, 800), add(3, 601)") == (600, [2, 0], [3])
    # The same memory can be shared again.
    assert late("pager.stop()") is None
    assert manager(f"start(sharing={sharing!r}), read(0, 700)") == (None, [1, 0])


@pytest.mark.parametrize("hidden", KERNELS)
@pytest.mark.parametrize(("sharing", "victim"), [("first-touch", 0), ("coherent", 0), ("coherent", 1)])
def test_only_the_pages_of_a_killed_member_are_lost(start: Start, sharing: str, victim: int, hidden: str) -> None:
    members = start(sharing, 0, 1, 2, hidden=hidden)
    killed, (first, second) = members.pop(victim), members
    assert (killed("add(7, 10, 20)"), first("add(5, 30), read(20)")) == ([7, 7], ([5], [7]))
    killed.child.kill()
    copied = 7 if sharing == "coherent" else SIGBUS
    assert second("read(10, 20, 30, 40), add(1, 50)") == ([SIGBUS, copied, 5, 0], [1])
    assert second.said("its owner has died")
    (again,) = start(sharing, victim, hidden=hidden)
    assert again("read(50, 10)") == [1, SIGBUS]


@pytest.mark.parametrize("sharing", MODES)
def test_rust_and_python_share_a_range(start: Start, pool: Pool, sharing: str) -> None:
    register(pool, 0)
    (member,) = start(sharing, 1)
    member("add(7, 2, 3)")
    settings = {"WEFT_PAGER_RANGE": member("os.environ['WEFT_PAGER_RANGE']")}
    if sharing != "coherent":
        settings["WEFT_PAGER_SHARING"] = sharing
    rust = pool.crew.run("rust", str(rust_example("first_touch", "pager")), "0", "4", pool.url, environment=settings)
    assert (rust.wait(DEADLINE_S), rust.lines) == (0, ["node 0 read 7"])
    assert member("read(0), pager.get_owner(1) == weft.Local()") == ([100], True)


def test_stopping_manager_waits_for_its_heir(start: Start) -> None:
    manager, heir = start("first-touch", 0, 1, outage="0", size_bytes=64 << 20)
    manager("sum(add(1, *range(16_384)))")
    heir.suspend()
    before = manager("peak_mib()")
    assert "without handing all its pages over: the shared range waits for node 1" in manager("pager.stop()")
    assert manager("peak_mib()") - before < 16
    assert manager("'stopped' in repr(pager), read(16_383)") == (True, [1])


def test_program_that_loses_pages_at_its_exit_fails(start: Start) -> None:
    heir, exiting = start("coherent", 0, 1, outage="0")
    exiting("add(1, 0)")
    heir.suspend()
    exiting.child.process.stdin.close()
    assert exiting.child.wait(DEADLINE_S) == 1
    assert exiting.said("without handing all its pages over")


def test_ctrl_c_ends_the_wait_of_stop(start: Start) -> None:
    heir, stopping = start("coherent", 0, 1)
    stopping("add(1, 0), (signal := __import__('signal')).signal(signal.SIGINT, signal.default_int_handler)")
    heir.suspend()
    stopping.child.say("pager.stop()")
    stopping.child.line_with("waiting for up to", DEADLINE_S)
    stopping.child.process.send_signal(signal.SIGINT)
    assert stopping.child.line_with("KeyboardInterrupt", DEADLINE_S)


@pytest.mark.parametrize("hidden", ["", "userfaultfd"])
def test_fault_and_stop_wait_out_an_outage(start: Start, hidden: str) -> None:
    owner, reader, leaving = start("coherent", 0, 1, 2, hidden=hidden)
    assert (owner("add(7, 10)"), leaving("add(8, 20)")) == ([7], [8])
    owner.suspend()
    reader.child.say("read(10)")
    leaving.child.say("pager.stop()")
    for member in (reader, leaving):
        member.child.line_with("waiting for up to 605 s for node 0", DEADLINE_S)
    owner.resume()
    assert (reader.result(), leaving.result(), reader("read(20)")) == ([7], None, [8])


@pytest.mark.parametrize(("sharing", "hidden"), [("first-touch", "after-5.10"), ("coherent", "userfaultfd")])
def test_stop_turns_no_scattered_page_into_zeros(start: Start, sharing: str, hidden: str) -> None:
    first, second = start(sharing, 0, 1, hidden=hidden, size_bytes=40_000 * 4096)
    first("add(1, 39_998)")
    second("sum(add(7, *range(1, 40_000, 2)))", deadline_s=300)
    assert first("pager.stop(), read(39_998)", deadline_s=300) == (None, [1])
    assert first("sorted(set(read(*range(1, 40_000, 2))))", deadline_s=300) == [SIGBUS, 7]


def test_restarted_node_fills_its_pages_again(start: Start) -> None:
    reader, writer = start("first-touch", 0, 1)
    writer("add(7, 10, 20)")
    writer.child.kill()
    (writer,) = start("first-touch", 1)
    assert writer("memory.write(bytes([9]) * (11 * PAGE))") == 11 * 4096
    assert reader("memory[10 * PAGE], read(20)") == (9, [SIGBUS])
    assert writer.said("lost with its previous process")


@pytest.mark.parametrize(("victim", "hidden"), [(0, ""), (1, "after-5.10"), (1, "userfaultfd")])
def test_suspended_member_is_waited_for_and_never_dropped(start: Start, victim: int, hidden: str) -> None:
    members = start("coherent", 0, 1, 2, hidden=hidden, outage="0")
    reader, (writer, other) = members.pop(victim), members
    assert (writer("add(7, 10, 20)"), reader("read(10)")) == ([7, 7], [7])
    reader.suspend()
    other.child.say("pager.claim_page(30)")
    assert writer("add(1, 20), add(1, 10)") == ([8], [SIGBUS])
    assert other.result().startswith("TimedOut: the shared range waits for node")
    reader.resume()
    wait_until(lambda: writer("read(10)") == [7])
    assert (writer("add(1, 10)"), reader("read(10)")) == ([8], [8])


def test_removing_a_node_releases_the_range(start: Start, pool: Pool) -> None:
    manager, other = start("coherent", 0, 1)
    assert (other("add(7, 10)"), manager("read(10)")) == ([7], [7])
    manager.suspend()
    assert httpx.delete(f"{pool.url}/nodes/0").status_code == 200
    wait_until(lambda: other("pager.claim_page(20) or pager.get_owner(20) == weft.Local()") is True)
    assert other("add(1, 10)") == [8]
    manager.resume()
    wait_until(lambda: manager("read(10)") == [SIGBUS])


def test_content_from_before_the_start_is_claimed(start: Start) -> None:
    first, second, third = start(None, 0, 1, 2)
    assert first("sum(add(1, *range(100))), start(sharing='coherent')") == (100, None)
    assert "start the pager before filling the memory" in second("add(2, 99), start(sharing='coherent')")
    assert "use coherent sharing with pages of 4 KiB, and this one first-touch" in third("start(sharing='first-touch')")
    assert third("start(sharing='coherent'), sum(read(*range(200)))") == (None, 100)


def test_hottest_pages_are_reported(start: Start, pool: Pool) -> None:
    first, second = start("coherent", 0, 1)
    first("add(1, 9)")
    for member in [first, second] * 5:
        member("read(9), add(1, 2)")
    hottest = "[(hot.page, hot.remote_faults, hot.owner_changes, hot.owner) for hot in pager.stats().hot_pages]"
    assert second(hottest) == [(2, 5, 5, 1), (9, 1, 0, 0)]
    query = {"range": first("os.environ['WEFT_PAGER_RANGE']")}

    def report() -> list:
        page = httpx.get(f"{pool.url}/pages/0x2000", params=query).json()
        return [page.get(field) for field in ("owner_node", "remote_faults", "owner_changes")]

    wait_until(lambda: report() == [1, 9, 9])
    text = httpx.get(f"{pool.url}/metrics", headers={"Accept": "text/plain"}).text
    assert any('{page="2",' in line and line.endswith(" 9.0") for line in text.splitlines())


@pytest.mark.usefixtures("huge_pages")
def test_huge_page_is_one_unit(start: Start) -> None:
    first, second = start("first-touch", 0, 1, **HUGE)
    assert second("add(7, 512, 1000, 1024, 1536)") == [7] * 4
    assert first("read(0, 512, 1000), pager.stats().remote_faults, pager.get_owner(600).node_id") == ([0, 7, 7], 1, 1)
    (alone,) = start("off", 2, **HUGE)
    assert alone("pager.set_owner(1030, weft.Remote(1)), read(512, 1024)") == (None, [0, 7])
    if not first("'weft-lost' in (pager.stop() or open('/proc/self/maps').read())"):
        assert first("read(1024), start(sharing='first-touch'), read(1024)") == ([SIGBUS], None, [7])
    second.child.kill()
    assert first("read(1536, 2047)") == [SIGBUS] * 2


def test_lack_of_a_huge_page_ends_the_fault(start: Start) -> None:
    if "HugePages_Free:        0" not in Path("/proc/meminfo").read_text():
        pytest.skip("this machine has free huge pages")
    (member,) = start("first-touch", 0, size_bytes=2 << 20, flags=HUGE["flags"] | MAP_NORESERVE)
    assert member("add(1, 0)") == [SIGBUS]


def test_sparse_terabyte_takes_memory_only_for_touched_pages(start: Start) -> None:
    members = start(None, 0, 1, size_bytes=1 << 40, flags=SPARSE)
    before = together(members, "weft.start_pager and peak_mib()")
    assert together(members, "start()", deadline_s=300) == [None, None]
    pages = "range(0, 1 << 28, 1 << 20)"
    assert members[1](f"sum(add(1, *{pages}))") == members[0](f"sum(read(*{pages}))") == 256
    # One bit for each page would be 32 MiB.
    assert all(now - then < 24 for now, then in zip(together(members, "peak_mib()"), before, strict=True))


def test_second_program_cannot_take_the_place_of_a_running_one(start: Start, pool: Pool) -> None:
    first, second = start("coherent", 0, 1)
    (unrelated,) = start(None, 0)
    assert "is node 0 of this range already" in unrelated("start()")
    settings = {"WEFT_PAGER_RANGE": first("os.environ['WEFT_PAGER_RANGE']")}
    rust = pool.crew.run("rust", str(rust_example("first_touch", "pager")), "0", "4", pool.url, environment=settings)
    assert rust.line_with("is node 0 of this range already", DEADLINE_S)
    assert (first("add(7, 1)"), second("read(1)")) == ([7], [7])


def test_buffers_of_one_size_need_separate_names(pool: Pool) -> None:
    buffers = [mmap.mmap(-1, 8192) for _ in range(4)]
    with ExitStack() as stack:
        start = partial(weft.start_pager, size_bytes=8192, total_nodes=2, coordinator_url=pool.url, secret=pool.secret)
        for node in (0, 1):
            stack.enter_context(start(buffers[2 * node], node_id=node))
            with pytest.raises(BadArgument, match=f"is node {node} of this range already.*name="):
                start(buffers[2 * node + 1], node_id=node)
            stack.enter_context(start(buffers[2 * node + 1], node_id=node, name="second"))
        buffers[0][0], buffers[1][0] = 1, 2
        assert (buffers[2][0], buffers[3][0]) == (1, 2)


def test_forked_worker_that_returns_hands_its_pages_over(start: Start) -> None:
    stays, parent = start("coherent", 0) + start(None, 1)
    assert parent("in_forked_worker(lambda: (start(), add(7, 10)))") == 0
    assert stays("read(10)") == [7]
    # A child's `stop` leaves its parent in the range.
    assert stays("in_forked_worker(pager.stop), pager._member.refresh(), add(1, 20)") == (0, None, [1])


def test_what_cannot_be_shared_is_refused(pool: Pool) -> None:
    def start(memory, nodes: int = 2, **options: str) -> weft.PagerHandle:
        return weft.start_pager(memory, len(memory), 0, nodes, pool.url, secret=pool.secret, **options)

    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        file.truncate(8192)
        of_file = mmap.mmap(file.fileno(), 8192)
    shared, huge = mmap.mmap(-1, 8192), mmap.mmap(-1, 2 << 20, flags=HUGE["flags"] | MAP_NORESERVE)
    for memory, options, message in (
        (of_file, {}, f"shared file.*{OTHER_MODES}"),
        (memoryview(mmap.mmap(-1, 3 * 4096))[16:], {}, f"begin and end at a multiple of 4096.*{OTHER_MODES}"),
        (memoryview(mmap.mmap(-1, 3 * 4096))[:5000], {}, f"begin and end at a multiple of 4096.*{OTHER_MODES}"),
        (huge, {}, f"does not support huge pages.*{OTHER_MODES}"),
        (shared, {"sharing": "on"}, "must be first-touch, coherent or off"),
        (shared, {"name": "a/b"}, "must be 1 to 64 letters"),
    ):
        with pytest.raises(BadArgument, match=message):
            start(memory, **options)
    with pytest.raises(NotSupported, match=r'at most 64 nodes.*sharing="off"'):
        start(shared, 65)
    with start(shared, 65, sharing="off") as pager:
        assert pager.claim_page(0)


def test_memory_that_a_child_shares_is_refused(start: Start) -> None:
    (member,) = start(None, 0, flags=mmap.MAP_SHARED)
    member("(child := multiprocessing.get_context('fork').Process(target=threading.Event().wait, daemon=True)).start()")
    refusal = member("start()")
    assert f"shared with process {member('child.pid')}" in refusal
    assert OTHER_MODES in refusal
    assert member("child.kill(), child.join(), start()") == (None, None, None)


def test_last_page_of_an_mmap_is_shared(pool: Pool) -> None:
    first, second = mmap.mmap(-1, 5000), mmap.mmap(-1, 5000)
    start = partial(weft.start_pager, size_bytes=5000, total_nodes=2, coordinator_url=pool.url, secret=pool.secret)
    with start(first, node_id=0), start(second, node_id=1):
        first[-1] = 7
        assert second[-1] == 7


def await_rdma(owner: Member, reader: Member, firsts: Iterator[int], count: int) -> None:
    """Pages use TCP until both pagers have the other's record, and whenever the fake device misses its deadline."""

    def come_by_rdma() -> bool:
        first = next(firsts)
        owner(f"fill({first}, {count})")
        return reader(f"read_by_rdma({first}, {count})") >= count

    wait_until(lambda: time.sleep(0.2) or come_by_rdma())


@pytest.mark.parametrize("sharing", MODES)
def test_pages_come_by_rdma_until_a_device_fails(start: Start, slot, tmp_path: Path, sharing: str) -> None:
    (tmp_path / "device").touch()
    manager, second, third = members = start(sharing, 0, 1, 2, slot=slot, size_bytes=8 << 30, flags=SPARSE)
    firsts = itertools.count(0, 1024)
    await_rdma(manager, second, firsts, 8)
    await_rdma(third, manager, firsts, 8)
    await_rdma(second, third, firsts, 1000)  # Through the manager, and around the end of both rings.

    # The manager learns of the failure only when its read fails.
    first = next(firsts)
    third(f"fill({first}, 100), ctypes.CDLL('libibverbs.so.1').weft_fake_remove()")
    assert manager(f"read_by_rdma({first}, 100)") < 100

    # A member that stops may close its queue pair only when the heir has read all pages.
    first = next(firsts)
    await_rdma(second, manager, firsts, 8)
    second(f"fill({first}, 1000), pager.stop()")
    assert third(f"is_filled({first}, 1000)") is True
    assert together(members, "ctypes.CDLL('libibverbs.so.1').weft_fake_violations()") == [0, 0, 0]


def test_silent_rdma_paths_fall_back_within_the_deadline(start: Start, slot, tmp_path: Path) -> None:
    """The last writer would miss its deadline if it waited for each connection's timeout in turn."""
    (tmp_path / "device").touch()
    manager, *others = members = start(None, *range(26), slot=slot, size_bytes=8 << 30, flags=SPARSE)
    for member in members:  # They would take half of the default ports.
        failure = member("start(sharing='coherent', port_first=0, port_last=0)")
        skip_if_unsupported(failure)
        assert failure is None
    firsts = itertools.count(1024, 1024)
    for other in others:
        await_rdma(manager, other, firsts, 8)
    manager("add(1, 0)")
    fallbacks = sum(together(members, "report_rdma()['fallbacks']"))
    together(members, "ctypes.CDLL('libibverbs.so.1').weft_fake_silence(100)")
    assert sorted(together(others, "add(1, 0)")) == [[count] for count in range(2, 27)]

    def has_fallen_back() -> bool:
        """A false alarm just before the silence pauses RDMA."""
        assert [SIGBUS] not in together(members, "add(1, 0)")
        return sum(together(members, "report_rdma()['fallbacks']")) > fallbacks

    wait_until(has_fallen_back)


def test_path_that_carries_only_short_packets_is_never_used(start: Start, slot, tmp_path: Path) -> None:
    (tmp_path / "device").touch()
    owner, reader = members = start(None, 0, 1, slot=slot)
    # If the owner's test failed too, it could close the connection before the reader's has begun.
    reader("ctypes.CDLL('libibverbs.so.1').weft_fake_limit_length(1024)")
    reader("__import__('logging').basicConfig(level='INFO')")
    failures = [member("start(sharing='first-touch')") for member in members]
    skip_if_unsupported(failures[0])
    assert failures == [None, None]
    wait_until(lambda: reader.said("is reached over"))
    assert reader.said("is reached over TCP: reading a page over RDMA")
    owner("fill(0, 64)")
    assert reader("read_by_rdma(0, 64), report_rdma()['upgrades'], report_rdma()['fallbacks']") == (0, 0, 0)


def test_huge_pages_come_by_rdma(start: Start, slot, tmp_path: Path, huge_pages: None) -> None:
    (tmp_path / "device").touch()
    (owner,) = start("first-touch", 0, slot=slot, **HUGE)
    owner("fill(0, 2048)")

    def all_come_by_rdma() -> bool:
        """On a busy machine the fake device may miss its deadline, and some come over TCP."""
        (reader,) = start("first-touch", 1, slot=slot, **HUGE)
        wait_until(lambda: reader("report_rdma()['upgrades']"))
        count = reader("read_by_rdma(0, 2048)")
        reader.child.kill()
        return count == 2048

    wait_until(all_come_by_rdma)
