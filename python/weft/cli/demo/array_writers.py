"""The demo's first step: the README's array, written by several processes at once.

Run as `python -m weft.cli.demo.array_writers`, it forks the writers. The demo itself has threads, so it must not fork.
"""

import multiprocessing
import sys
from typing import Final

from rich.console import Console

from weft.cli.demo.crew import Crew, describe_status
from weft.client.cluster import Cluster, connect
from weft.config.cluster_variables import COORDINATOR
from weft.runtime.command_failed import CommandFailed

_NAME: Final = "features"
_SHAPE: Final = (100_000, 256)
_WRITERS: Final = 4
_ROWS: Final = 1_000
"""Per writer."""
_WRITE_S: Final = 60.0


def show_array(console: Console, crew: Crew, cluster: Cluster, url: str, size_bytes_max: int) -> None:
    """Create the array, have each writer fill its rows, and check them. A small demo gets fewer columns."""
    shape = (_SHAPE[0], min(_SHAPE[1], size_bytes_max // (4 * _SHAPE[0])))
    console.print(f'\n{_WRITERS} processes write to one shared array:\n  x = cluster.array("{_NAME}", {shape}, "f4")')
    x = cluster.array(_NAME, shape, "f4")
    writers = crew.start("array writers", "-m", __name__, environment={COORDINATOR: url})
    if (status := writers.wait(_WRITE_S)) != 0:
        raise CommandFailed(f"the array writers failed with {describe_status(status)}: {writers.last_line}")
    for line in sorted(writers.lines):
        console.print(f"  {line}", markup=False)
    written = x[: (_WRITERS + 1) * _ROWS].reshape(_WRITERS + 1, -1)
    if any((rows != value).any() for rows, value in zip(written, [*range(1, _WRITERS + 1), 0], strict=True)):
        raise CommandFailed("the array does not hold what the writers wrote; please report this")
    console.print(f"  x[::{_ROWS}, 0][:{_WRITERS + 1}] is {written[:, 0]}: every write is visible", markup=False)
    x.delete()


def _write(number: int) -> None:
    first, value = number * _ROWS, number + 1.0
    with connect() as cluster:
        cluster.array(_NAME)[first : first + _ROWS] = value
    sys.stdout.write(f"x[{first}:{first + _ROWS}] = {value}  # process {multiprocessing.current_process().pid}\n")


def main() -> int:
    """Run the writers, and return the exit status."""
    import weft.client.arrays.array  # noqa: F401 - once, instead of in each writer.

    writers = [multiprocessing.get_context("fork").Process(target=_write, args=(one,)) for one in range(_WRITERS)]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join(_WRITE_S)
    return int(any(writer.exitcode != 0 for writer in writers))


if __name__ == "__main__":
    sys.exit(main())
