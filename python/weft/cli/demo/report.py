"""Prints the demo's progress, table and histograms."""

import bisect

from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn
from rich.table import Table

from weft.cli.demo.corpus import Fingerprint
from weft.cli.demo.reader import Pass, Reading
from weft.dataplane.stats import FaultStats

# The byte histogram has sixteen columns of sixteen byte values each.
_BARS = 16
# The fault histogram's columns: under 8 us, under 16 us, doubling, and the last for longer ones.
_FAULT_LIMITS_US = (8, 16, 32, 64, 128, 256, 512, 1024)
_LEVELS = " ▁▂▃▄▅▆▇█"


def progress_bar(console: Console) -> Progress:
    """A progress bar for bytes."""
    return Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        DownloadColumn(binary_units=True),
        TransferSpeedColumn(),
        console=console,
        transient=False,
    )


def show_skipped(console: Console, steps: str, obstacle: str) -> None:
    """Print, in one line, which steps cannot run on this machine and why."""
    console.print(f"\nskipping {steps}: {obstacle}", soft_wrap=True, markup=False)


def show_reading(console: Console, reading: Reading, region_pages: int) -> None:
    """Print the reader's measurements and the byte histogram."""
    table = Table(title="Read through the mapping by another process", title_justify="left")
    table.add_column("")
    for heading in ("sequential", "random"):
        table.add_column(heading, justify="right")
    ways = (reading.in_order, reading.at_random)
    table.add_row("pages in the region", *(f"{region_pages:,}" for _ in ways))
    table.add_row("pages read", *(f"{way.read_bytes // 4096:,}" for way in ways))
    table.add_row("remote faults", *(f"{way.faults.remote_faults:,}" for way in ways))
    table.add_row("local faults", *(f"{way.faults.local_faults:,}" for way in ways))
    table.add_row("fault latency, p50", *(_microseconds(way.faults.median_latency_us) for way in ways))
    table.add_row("fault latency, p99", *(_microseconds(way.faults.p99_latency_us) for way in ways))
    table.add_row("throughput", *(_rate(way) for way in ways))
    console.print(table)
    console.print(f"random faults, under 8 us, 16, 32 … 1024, more   {fault_line(reading.at_random.faults)}")
    console.print(f"byte values 0 to 255                             {histogram_line(reading.fingerprint)}")


def fault_line(faults: FaultStats) -> str:
    """A histogram of how long remote faults took, one column for each doubling."""
    bars = [0] * (len(_FAULT_LIMITS_US) + 1)
    for latency_us, count in faults.remote_histogram:
        bars[bisect.bisect_right(_FAULT_LIMITS_US, latency_us)] += count
    return _line(bars)


def histogram_line(fingerprint: Fingerprint) -> str:
    """A histogram of the byte values that were read, sixteen values in each column."""
    width = len(fingerprint.histogram) // _BARS
    return _line(
        [sum(fingerprint.histogram[start : start + width]) for start in range(0, len(fingerprint.histogram), width)]
    )


def _line(bars: list[int]) -> str:
    """One character per column, scaled to the highest. Only a zero is blank."""
    tallest = max(bars) or 1
    return "".join(_LEVELS[-(-count * (len(_LEVELS) - 1) // tallest)] for count in bars)


def _microseconds(latency_us: int | None) -> str:
    return "-" if latency_us is None else f"{latency_us:,} us"


def _rate(way: Pass) -> str:
    return f"{way.megabytes_per_s:,.0f} MB/s"
