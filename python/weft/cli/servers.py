"""`weft coordinator`, `weft witness` and `weft node`: replace this process by the requested server.

All flags are passed on, so only the server defines them, and `weft node --help` and `python -m weft.agent --help` are
always the same. Because this is an exec and not a child process, a supervisor of `weft node` supervises the node
itself, including signals.
"""

import os
import sys

import click

from weft.cli.lazy_group import LazyGroup
from weft.runtime.command_failed import CommandFailed
from weft.runtime.native_core import describe_missing_core, has_core

_PASS_EVERYTHING = {"ignore_unknown_options": True, "allow_extra_args": True, "allow_interspersed_args": False}


@click.command(context_settings=_PASS_EVERYTHING, add_help_option=False, short_help="Run the coordinator.")
@click.pass_context
def coordinator(context: click.Context) -> None:
    """Run the coordinator, which tracks the nodes and what each one stores."""
    exec_module("weft.coordinator", context.args)


@click.command(
    context_settings=_PASS_EVERYTHING,
    add_help_option=False,
    short_help="Run a server that stores a copy of the event log.",
)
@click.pass_context
def witness(context: click.Context) -> None:
    """Run a fallback log replica server: a quorum member (`validator`) or a standalone server (`emergency`)."""
    exec_module("weft.ledger.availability.server", context.args)


class _NodeCommand(LazyGroup):
    """`weft node` runs a node, and takes only flags. `weft node list` and others manage nodes."""

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        """Pass flags to the node's process, unparsed."""
        if args and not args[0].startswith("-"):
            return super().parse_args(context, args)
        context.args = args
        return args


@click.group(
    cls=_NodeCommand,
    modules={
        "drain": "weft.cli.nodes:drain_node",
        "list": "weft.cli.nodes:list_nodes",
        "remove": "weft.cli.nodes:remove_node",
        "resume": "weft.cli.nodes:resume_node",
    },
    meant={
        "activate": "`weft node resume NODE`",
        "cordon": "`weft node drain NODE`",
        "delete": "`weft node remove NODE`",
        "ls": "`weft node list`",
        "rm": "`weft node remove NODE`",
        "uncordon": "`weft node resume NODE`",
        "undrain": "`weft node resume NODE`",
    },
    invoke_without_command=True,
    add_help_option=False,
    short_help="Run this machine's node; list, drain, resume and remove nodes.",
)
@click.pass_context
def node(context: click.Context) -> None:
    """Run this machine's node: it joins the cluster and lends memory."""
    if context.invoked_subcommand is None:
        if not has_core():
            raise CommandFailed(describe_missing_core("`weft node`"))
        exec_module("weft.agent", context.args)


def exec_module(module: str, arguments: list[str]) -> None:
    """Replace this process by a Python module. With -P, files in the current directory cannot shadow its imports."""
    sys.stdout.flush()
    sys.stderr.flush()
    os.execv(sys.executable, [sys.executable, "-P", "-m", module, *arguments])  # noqa: S606 - this Python, no shell
