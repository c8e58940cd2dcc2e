"""The steps of the demo. Each prints what it does and has a deadline.

1. Start a coordinator and three nodes, each as a separate process. Several processes write to one array.
2. Write real files to a region over the three lenders, flush them, and seal the region.
3. Read them in another process through its mapping, and compare them with the files.
4. Sort them in another process, in a region twice as large as its local memory.
5. Kill one lender. A child touches one of its pages, prints the reason, and is ended by a signal.
6. Restart the lender with its name and port. Reading its lost pages raises an error instead of returning zeros.
7. Run a program that knows nothing of Weft in more memory than it is given (see `unchanged`).

Steps that this machine does not support are skipped, with the reason.
"""

import secrets
import signal
import time

import msgspec
from rich.console import Console
from rich.progress import Progress

from weft.api.regions import LayoutInfo
from weft.cli.demo.array_writers import show_array
from weft.cli.demo.cluster import DemoNode, start_coordinator, start_node
from weft.cli.demo.corpus import Corpus, fingerprint
from weft.cli.demo.crew import Crew, describe_status
from weft.cli.demo.reader import Reading, ReadSoFar
from weft.cli.demo.report import progress_bar, show_reading, show_skipped
from weft.cli.demo.sorter import Step
from weft.cli.demo.unchanged import REMOTE_BYTES, run_unchanged
from weft.client.cluster import Cluster, connect
from weft.client.regions.attachment import Attachment
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.dataplane import report_machine
from weft.dataplane.tls import leave_tls
from weft.model.attachment import LOCAL_BYTES_MIN
from weft.model.constants import PAGE_BYTES
from weft.model.errors import PageUnavailable
from weft.model.sizes import format_size
from weft.model.stripes import STRIPE_BYTES
from weft.runtime.command_failed import CommandFailed
from weft.runtime.paging_obstacles import find_mapping_obstacle, pages_by_signals

LENDERS = ("ada", "grace", "hedy")
REGION = "demo"
SORTED = "demo-sorted"

# How long the child may take to attach.
_START_S = 15.0
# How long the reader may take for everything; at 256 MiB it takes a few seconds.
_READ_S = 40.0
# How long touching a page may take to end in a signal: the fault's deadline, and time for the process to die.
_SIGNAL_S = 10.0


def run(console: Console, corpus: Corpus) -> None:
    """Run the demo. Raises CommandFailed when a result is wrong."""
    secret = secrets.token_hex(32)
    # Uses a new secret and ignores the user's settings, to keep the demo apart from a real cluster. Processes of one
    # machine would map each other's memory; TCP shows what happens between machines.
    with Crew({"WEFT_SECRET": secret, "WEFT_TRANSPORT": "tcp"}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        console.print(f"coordinator at {url}")
        console.print("all data moves over TCP, as it would between machines")
        # Space for the files, and for the same again, sorted, or for the last program.
        lend_bytes = _share_bytes(corpus.size_bytes) + _share_bytes(max(corpus.size_bytes, REMOTE_BYTES))
        nodes = {name: start_node(crew, name, url, lend_bytes) for name in LENDERS}
        for node in nodes.values():
            console.print(node.line)
        with connect(url, secret=secret) as cluster:
            # The demo's nodes have no certificates, even if the user's own cluster has.
            leave_tls()
            show_array(console, crew, cluster, url, max(corpus.size_bytes, REMOTE_BYTES))
            report = report_machine()
            if (obstacle := find_mapping_obstacle(report)) is not None:
                show_skipped(console, "mapped regions and `weft run`", obstacle)
            else:
                _put(console, cluster, corpus)
                _read(console, crew, url, corpus)
                if not pages_by_signals(report) and (cause := report.get("eviction_error")):
                    show_skipped(console, "the sort in limited memory", str(cause))
                else:
                    _sort(console, crew, cluster, url)
                _lose_a_lender(console, crew, cluster, url, nodes["grace"], lend_bytes)
                run_unchanged(console, crew, url, corpus)
    console.print("\nall processes have exited, and all temporary files are deleted")
    console.print(
        "next: `weft up` starts a cluster and prints the join command for other machines; "
        "the README has a first program"
    )


def _put(console: Console, cluster: Cluster, corpus: Corpus) -> None:
    """Write the files through an exclusive attachment, flush them, and seal the region so that many can read it."""
    console.print(
        f"\nwriting {format_size(corpus.size_bytes)} of {corpus.file_count:,} files to region {REGION!r} "
        f"on {len(LENDERS)} lenders"
    )
    region = cluster.region(REGION, size=corpus.size_bytes)
    with region.attach("exclusive") as memory:
        with progress_bar(console) as bar:
            _write(bar, memory, corpus)
        started_s = time.monotonic()
        flushed_bytes = memory.flush()
        duration_s = time.monotonic() - started_s
    console.print(f"flushed {format_size(flushed_bytes)} in {duration_s:.2f} s, sealed")
    region.seal()


def _write(bar: Progress, memory: Attachment, corpus: Corpus) -> None:
    """Write with `write` instead of direct access, so that a lost lender raises an error that the demo can report."""
    written = bar.add_task("write", total=corpus.size_bytes)
    offset = 0
    for block in corpus.blocks():
        offset += memory.write(offset, block)
        bar.update(written, completed=offset)


def _read(console: Console, crew: Crew, url: str, corpus: Corpus) -> None:
    """Read the region in another process, and compare the bytes with the files."""
    reader = crew.start(
        "reader", "-m", "weft.cli.demo.reader", REGION, str(corpus.size_bytes), environment={COORDINATOR: url}
    )
    with progress_bar(console) as bar:
        seen = bar.add_task("read", total=corpus.size_bytes)
        while not (line := reader.line_with("{", _READ_S)).startswith('{"fingerprint"'):
            bar.update(seen, completed=msgspec.json.decode(line, type=ReadSoFar).read_bytes)
        bar.update(seen, completed=corpus.size_bytes)
    reading = msgspec.json.decode(line, type=Reading)
    reader.wait(_READ_S)
    expected = fingerprint(corpus.blocks())
    if reading.fingerprint != expected:
        raise CommandFailed(
            f"the data read back differs from the files: SHA-256 {reading.fingerprint.sha256} "
            f"instead of {expected.sha256}; please report this"
        )
    show_reading(console, reading, -(-corpus.size_bytes // PAGE_BYTES))
    console.print(f"SHA-256 {expected.sha256}: matches the original files")


def _sort(console: Console, crew: Crew, cluster: Cluster, url: str) -> None:
    """Sort the content of the region in another one, by a process that may keep half of it in its memory."""
    size_bytes = cluster.region(REGION).size_bytes
    local_bytes = max(LOCAL_BYTES_MIN, size_bytes // 2)
    region = cluster.region(SORTED, size=size_bytes)
    console.print(
        f"\nsorting {format_size(size_bytes)} in another region, with {format_size(local_bytes)} of local memory"
    )
    arguments = ("-m", "weft.cli.demo.sorter", REGION, SORTED, str(local_bytes))
    sorter = crew.start("sorter", *arguments, environment={COORDINATOR: url})
    step, most_bytes = None, 0
    while step is None or not (step.done and step.name == "verify"):
        step = msgspec.json.decode(sorter.line_with("{", _READ_S), type=Step)
        most_bytes = max(most_bytes, step.own_bytes)
        if step.done:
            console.print(f"  {step.name:6} {step.duration_s:5.1f} s")
    if (status := sorter.wait(_READ_S)) != 0:
        raise CommandFailed(f"the sorter failed with {describe_status(status)}: {sorter.last_line}")
    console.print("  the values are sorted, and their sum matches the input")
    console.print(f"  peak resident memory: {format_size(most_bytes)}")
    region.delete()


def _lose_a_lender(console: Console, crew: Crew, cluster: Cluster, url: str, node: DemoNode, lend_bytes: int) -> None:
    """Show that pages of a killed lender cause a signal with a reason, after its restart an exception, never zeros."""
    region = cluster.region(REGION)
    offset = _offset_at(region.layout, node.name)
    child = crew.start("child", "-m", "weft.cli.demo.toucher", REGION, str(offset), environment={COORDINATOR: url})
    child.line_with("attached", _START_S)
    console.print(f"\nkill -9 {node.child.pid} ({node.name}); a child process reads byte {offset:,}, stored there:")
    node.child.kill()
    child.say("touch")
    status = child.wait(_SIGNAL_S)
    console.print(f"  {child.last_line}", soft_wrap=True)
    console.print(f"  child {child.pid} was terminated by {describe_status(status)}")
    if status != -signal.SIGBUS:
        raise CommandFailed(f"expected SIGBUS in the child, but got {describe_status(status)}")

    console.print(f"\n{node.name} restarts on the same port:")
    again = start_node(crew, node.name, url, lend_bytes, port=node.port)
    console.print(f"  {again.line}")
    with region.attach("read", salvage=True) as memory:
        try:
            memory.read(offset, PAGE_BYTES)
        except PageUnavailable as lost:
            console.print(f"  read byte {offset:,}: {type(lost).__name__}: {lost}", soft_wrap=True)
            if not lost.reason.startswith("extent_lost"):
                raise CommandFailed(
                    f"the page should be lost, but is unavailable for another reason: {lost.reason}"
                ) from lost
        else:
            raise CommandFailed("a page with no remaining replica was read; please report this")


def _offset_at(layout: LayoutInfo, node_id: str) -> int:
    """The first byte of the region that a node holds. Extent k of a band begins with the band's stripe k."""
    for band in layout.bands:
        for turn, extent in enumerate(band.extents):
            if any(replica.node_id == node_id for replica in extent.replicas):
                return (band.first_stripe + turn) * layout.stripe_bytes
    raise CommandFailed(f"node {node_id} holds no part of region {REGION!r}")


def _share_bytes(size_bytes: int) -> int:
    """How much each lender lends: a third, in whole stripes."""
    stripes = -(-size_bytes // STRIPE_BYTES)
    return -(-stripes // len(LENDERS)) * STRIPE_BYTES
