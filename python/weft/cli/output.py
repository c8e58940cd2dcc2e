"""Tables, and the console that prints them: as wide as the terminal, or wide enough for all columns in a file."""

import sys
from collections.abc import Iterable

import msgspec
from rich.cells import cell_len, set_cell_size
from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.segment import Segment
from rich.style import Style
from rich.table import Table

from weft.cli.clean_text import echo_json
from weft.model.escaping import printable

# `grep` and `less -S` handle long lines well, but not wrapped ones.
_FILE_COLUMNS = 200
# Longer tables have a line for each row, without a frame.
_WRAPPED_ROWS_MAX = 200
_HEADER = Style(bold=True)


class _CleanConsole(Console):
    """Prints the text of tables without control codes, and its own ones for colours."""

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        for segment in super().render(renderable, options):
            yield segment if segment.control else Segment(printable(segment.text), segment.style)


def console() -> Console:
    """The console for standard output, without colours for numbers. Names that look like markup are printed as text."""
    width = None if sys.stdout.isatty() else _FILE_COLUMNS
    # A live screen replaces `sys.stdout`, and rich would then find only the stream that removes its control codes.
    file = getattr(sys.stdout, "rich_proxied_file", sys.stdout)
    return _CleanConsole(file=file, width=width, highlight=False, markup=False, emoji=False)


def print_json(value: object, *, on_one_line: bool = False) -> None:
    """Print a value as JSON, for programs."""
    text = msgspec.json.encode(value)
    echo_json(text if on_one_line else msgspec.json.format(text, indent=2))


class _Table(Table):
    """A table that prints thousands of rows at once. rich takes milliseconds for each, to wrap its cells."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        if self.row_count <= _WRAPPED_ROWS_MAX:
            yield from super().__rich_console__(console, options)
            return
        columns = [[str(column.header), *map(str, column._cells)] for column in self.columns]  # noqa: SLF001
        widths = [max(map(cell_len, cells)) for cells in columns]
        for number, row in enumerate(zip(*columns, strict=True)):
            cells = (
                " " * (width - cell_len(cell)) + cell if column.justify == "right" else set_cell_size(cell, width)
                for cell, width, column in zip(row, widths, self.columns, strict=True)
            )
            yield Segment("  ".join(cells).rstrip() + "\n", _HEADER if number == 0 else None)


def new_table(*columns: str, no_wrap: bool = False) -> Table:
    """A table without rows. A column whose name begins with `>` is aligned to the right."""
    table = _Table()
    for name in columns:
        table.add_column(name.removeprefix(">"), justify="right" if name.startswith(">") else "left", no_wrap=no_wrap)
    return table


def format_age(age_ms: int | None) -> str:
    """How long ago a node was last heard."""
    return "never" if age_ms is None else f"{age_ms / 1000:.1f} s ago"
