"""The programs of the chaos workload `defaults`: ROLE NUMBER. They pass no option to Weft.

Each prints "try N" before a write and "done N" once that is acknowledged, into the file of its role and number.
A wrong result ends it with a line that begins with "WRONG". After an error of Weft, it tries again.
"""

import hashlib
import itertools
import mmap
import sys
import time
from contextlib import suppress
from pathlib import Path

import fsspec
import numpy as np

import weft
from weft.errors import WeftError

WRITERS = 3
ROWS, ROW = 8, 1 << 17
"""Rows of 1 MiB, so that each array is on every machine. The first elements of a row are not shared."""
SHARED = slice(WRITERS + 1, None)
REGION_BYTES = 8 << 20
PAUSE_S = 0.25


def require(is_right, what):
    if not is_right:
        sys.exit(f"WRONG: {what}")


def record_of(role, number):
    """The last write that was acknowledged, and the last that was begun."""
    path = Path(f"{role}{number}.record")
    words = [line.split() for line in path.read_text().splitlines()] if path.exists() else []
    return tuple(max((int(n) for word, n in words if word == wanted), default=0) for wanted in ("done", "try"))


def turns(role, number):
    """Yield the number of each write, and a function that records its acknowledgement."""
    first = record_of(role, number)[1] + 1
    with Path(f"{role}{number}.record").open("a", buffering=1) as record:
        for turn in itertools.count(first):
            record.write(f"try {turn}\n")
            yield turn, lambda turn=turn: record.write(f"done {turn}\n")
            time.sleep(PAUSE_S)


def create(_):
    for name in ("busy", "quiet"):
        cluster.array(name, (ROWS, ROW), "i8")
    cluster.region("flushed", size=REGION_BYTES).wait_ready()
    cluster.share("value", {"numbers": np.arange(ROW)})
    cluster.put(b"", name="lines")


def busy(number):
    """Writes its own column, and rows that the others write too."""
    rng = np.random.default_rng()
    for turn, acknowledge in turns("busy", number):
        with suppress(WeftError):
            x = cluster.array("busy")
            x[:, number] = turn
            acknowledge()
            x[rng.integers(ROWS), SHARED] = rng.integers(1 << 62, size=ROW - SHARED.start)
            require((x[:, number] == turn).all(), f"column {number} has lost write {turn}")


def quiet(number):
    """Overwrites the whole array until it is killed."""
    x, block = cluster.array("quiet"), np.random.default_rng(number).integers(1 << 62, size=(ROWS, ROW - SHARED.start))
    for turn in itertools.count(time.time_ns()):
        x[:, SHARED] = block + turn
        print("written", flush=True)


def digest(_):
    """Prints the digest of `quiet`, once the last bytes of its killed writers have arrived."""
    x, before = cluster.array("quiet"), None
    while (now := hashlib.sha256(x[:, SHARED]).hexdigest()) != before:
        before, x[:, WRITERS] = now, 1
    print(now)


def flushed_memory():
    """Attach the region, and check that it has one flush, or is refused and has parts of the last ones."""
    done, tried = record_of("flusher", 0)
    try:
        memory, is_salvaged = cluster.region("flushed").attach("exclusive", takeover=True), False
    except weft.errors.RegionNotReady as error:
        require("during a flush" in error.message, error.message)
        memory, is_salvaged = cluster.region("flushed").attach("exclusive", takeover=True, salvage=True), True
    found = set(np.frombuffer(memory.read(0, REGION_BYTES), "i8")[::512].tolist())
    require(is_salvaged or len(found) == 1, f"a healthy region mixes the flushes {found}")
    require(done <= min(found) and max(found) <= tried, f"the region has {found} after flush {done}")
    return memory


def flusher(number):
    """An error ends it, because its attachment may be gone."""
    memory = flushed_memory()
    for turn, acknowledge in turns("flusher", number):
        memory.write(0, np.full(REGION_BYTES // 8, turn))
        memory.flush()
        acknowledge()


def appender(number):
    files = fsspec.filesystem("weft")
    for turn, acknowledge in turns("appender", number):
        with suppress(OSError, WeftError):
            with files.open("lines", "ab") as file:
                file.write(f"{number} {turn}\n".encode())
            acknowledge()


def member(number):
    """Two members of a range count in turns, until the file `stop` exists."""
    memory = mmap.mmap(-1, 1 << 16)
    words = np.frombuffer(memory, "i8")
    with weft.start_pager(memory, len(memory), number, 2):
        for turn in itertools.count(number, 2):
            while words[0] != turn and not Path("stop").exists():
                require(words[0] in (turn - 1, turn), f"member {number} reads {words[0]} in turn {turn}")
                time.sleep(PAUSE_S)
            if words[0] != turn:
                break
            require(words[-1] == turn, f"member {number} reads {words[-1]} for {turn}")
            words[-1] = turn + 1
            words[0] = turn + 1
            print("counted", turn, flush=True)


def check(_):
    columns = cluster.array("busy")[:, :WRITERS]
    for number in range(WRITERS):
        done, tried = record_of("busy", number)
        require(done <= columns[:, number].min() <= columns[:, number].max() <= tried, f"{columns} after {done}")
    flushed_memory().detach()
    require((cluster.shared("value", copy=True)["numbers"] == np.arange(ROW)).all(), "the shared value has changed")
    lines = cluster.get("lines").decode().splitlines()
    require(len(set(lines)) == len(lines), "a line is repeated")
    for path in Path().glob("appender*.record"):
        done = {f"{path.stem[-1]} {line[5:]}" for line in path.read_text().splitlines() if line.startswith("done")}
        require(done <= set(lines), f"appended lines are lost: {sorted(done - set(lines))[:9]}")


def is_repaired(info):
    require(not info.lost_extents, f"{info.alias or info.name} has lost data")
    extents = [extent for band in info.layout.bands for extent in band.extents]
    return not info.silent and all(len(extent.replicas) == info.replicas and not extent.copies for extent in extents)


def repaired(_):
    """Ends when every part of every region has all its replicas, on live lenders."""
    while not all(map(is_repaired, cluster.capacity().regions)):
        time.sleep(PAUSE_S)


if __name__ == "__main__":
    cluster = weft.connect()
    globals()[sys.argv[1]](int(sys.argv[2]))
