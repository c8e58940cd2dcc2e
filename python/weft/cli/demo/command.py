"""The `weft demo [FILE]` command."""

from pathlib import Path

import click
from click.core import ParameterSource
from rich.console import Console

from weft.cli.demo.chain import chain
from weft.cli.demo.corpus import Corpus
from weft.cli.demo.guest import guest
from weft.cli.demo.interrupt import demo_failures
from weft.cli.demo.ledger import ledger
from weft.cli.demo.receipts import receipts
from weft.cli.demo.story import run
from weft.cli.failure import failures_as_sentences
from weft.cli.paths import FilePath
from weft.dataplane import measure_memory
from weft.model.sizes import format_size, parse_size
from weft.runtime.command_failed import CommandFailed

# The region, the writer's copy until it is flushed, and the reader's copy are in memory at the same time.
_COPIES = 3
# In a small container, the default size shrinks to leave this much for the demo's processes, and one copy to spare.
_PROCESSES_BYTES = 384 << 20
_SIZE_BYTES_MIN = 12 << 20


class _DemoGroup(click.Group):
    """`weft demo` shows memory, `weft demo ledger` the log, and so on. The first word decides."""

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        """Use the memory demo if the first word is not a subcommand."""
        if not args or (args[0] not in self.commands and args[0] not in context.help_option_names):
            args = ["memory", *args]
        return super().parse_args(context, args)


@click.group(cls=_DemoGroup)
def demo() -> None:
    """Try Weft on a temporary local cluster.

    Without a subcommand, runs `weft demo memory [FILE]`.
    """


@demo.command()
@click.argument("file", required=False, type=FilePath(exists=True, dir_okay=False, readable=True))
@click.option("--size", default="256MiB", show_default=True, help="Data size; the input is repeated to reach it.")
def memory(file: Path | None, size: str) -> None:
    """Demonstrate shared arrays, far memory and a node failure, then clean up.

    FILE is the input data; by default, the files of this Python installation.
    """
    with failures_as_sentences():
        size_bytes = parse_size(size)
        available_bytes = measure_memory().available_bytes
        fitting_bytes = max(_SIZE_BYTES_MIN, (available_bytes - _PROCESSES_BYTES) // (_COPIES + 1) >> 20 << 20)
        is_default = click.get_current_context().get_parameter_source("size") is ParameterSource.DEFAULT
        if is_default and fitting_bytes < size_bytes:
            size_bytes = fitting_bytes
            click.echo(f"using --size {size_bytes >> 20}MiB, because only {format_size(available_bytes)} are free")
        corpus = Corpus.of_file(file, size_bytes) if file is not None else Corpus.of_python(size_bytes)
        needed_bytes = _COPIES * corpus.size_bytes
        if needed_bytes > available_bytes:
            raise CommandFailed(
                f"the demo needs {format_size(needed_bytes)} of memory, and {format_size(available_bytes)} are free; "
                "give a smaller --size, or a smaller file"
            )
    with demo_failures():
        run(Console(highlight=False), corpus)


demo.add_command(chain)
demo.add_command(guest)
demo.add_command(ledger)
demo.add_command(receipts)
