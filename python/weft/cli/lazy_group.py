"""A group of commands that imports a command's module when the command is used.

The modules of all commands take a quarter of a second to import, which is longer than most commands run.
"""

import sys
from collections.abc import Mapping
from importlib import import_module
from types import MappingProxyType
from typing import Any, Final

import click

from weft.model.shortening import MESSAGE_LENGTH_MAX, shortened
from weft.runtime.command_failed import CommandFailed
from weft.runtime.native_core import CoreMissingError, describe_missing_core, has_core

__all__ = ["LazyGroup"]

_LIKENESS: Final = 0.7
"""Enough for a wrong letter, two swapped ones or a plural, and too much for another word."""
_LETTERS_MIN: Final = 3
"""Shorter words are like too many others: `ls` is not `tls`."""


class LazyGroup(click.Group):
    """Has, besides its own commands, those that `modules` names: `{"status": "weft.cli.status:status"}`.

    The help lists them in `sections`, which have their summaries. `meant` has words of other tools, and the command
    that does the same here: `{"undrain": "weft node resume NODE"}`.
    """

    def __init__(
        self,
        *arguments: Any,
        modules: Mapping[str, str] = MappingProxyType({}),
        sections: Mapping[str, Mapping[str, str]] | None = None,
        meant: Mapping[str, str] = MappingProxyType({}),
        **settings: Any,
    ) -> None:
        super().__init__(*arguments, **settings)
        self._meant = meant
        self._modules = modules
        self._sections = sections

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write a list of commands for each section."""
        if self._sections is None:
            super().format_commands(ctx, formatter)
            return
        for title, summaries in self._sections.items():
            # Only its import shows whether a command needs the core.
            missing = () if has_core() else [name for name in summaries if self.get_command(ctx, name) is _needs_core]
            with formatter.section(title):
                formatter.write_dl([*{**summaries, **dict.fromkeys(missing, _needs_core.get_short_help_str())}.items()])

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. click's errors repeat the wrong argument, however long it is."""
        try:
            return super().invoke(ctx)
        except click.UsageError as error:
            if len(message := error.format_message()) <= MESSAGE_LENGTH_MAX:
                raise
            raise click.UsageError(shortened(message), error.ctx) from None

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names of all commands, without importing any."""
        return sorted({*super().list_commands(ctx), *self._modules})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of this name, imported at first use."""
        if cmd_name not in self.commands and cmd_name in self._modules:
            module, _, attribute = self._modules[cmd_name].partition(":")
            try:
                self.add_command(_with_whole_summaries(getattr(import_module(module), attribute)), cmd_name)
            except CoreMissingError:
                self.add_command(_needs_core, cmd_name)
        return super().get_command(ctx, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. The error for an unknown one names the nearest, since people type `weft regions`."""
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            if (meant := self._meant.get(args[0])) is not None:
                ctx.fail(f"{error.message} Use {meant}.")
            from difflib import get_close_matches  # Commands that exist start sooner without it.

            near = get_close_matches(args[0], self.list_commands(ctx), n=1, cutoff=_LIKENESS)
            if len(args[0]) < _LETTERS_MIN or not near:
                raise
            ctx.fail(f"{error.message} Did you mean {near[0]!r}?")


@click.command(context_settings={"ignore_unknown_options": True, "allow_extra_args": True}, add_help_option=False)
@click.pass_context
def _needs_core(context: click.Context) -> None:
    """Needs the Rust core: run `make build`."""
    raise CommandFailed(describe_missing_core(f"`{context.command_path}`"))


def _with_whole_summaries(command: click.Command) -> click.Command:
    """Make lists of commands wrap the first sentence of each help text, which click would truncate."""
    command.short_help = command.get_short_help_str(limit=sys.maxsize)
    for inner in getattr(command, "commands", {}).values():
        _with_whole_summaries(inner)
    return command
