"""The `weft` command with its subcommands. Every error is printed as one sentence on standard error."""

import atexit
import gc
import io
import os
import sys
import warnings
from typing import Final

import click

from weft import __version__
from weft.cli.clean_text import clean_streams
from weft.cli.failure import show_warning
from weft.cli.lazy_group import LazyGroup
from weft.runtime.command_line import mask_credentials

_MODULES: Final = {
    "bench": "weft.cli.bench:bench",
    "cache": "weft.cli.cache:cache",
    "chain": "weft.cli.chain:chain",
    "coordinator": "weft.cli.servers:coordinator",
    "demo": "weft.cli.demo.command:demo",
    "doctor": "weft.cli.doctor.command:doctor",
    "down": "weft.cli.up:down",
    "encryption": "weft.cli.encryption:encryption",
    "events": "weft.cli.events:events",
    "get": "weft.cli.object:get",
    "guest": "weft.cli.guest.command:guest",
    "job": "weft.cli.job:job",
    "join": "weft.cli.join:join",
    "ledger": "weft.cli.ledger:ledger",
    "load": "weft.cli.load:load",
    "mount": "weft.cli.mount:mount",
    "node": "weft.cli.servers:node",
    "object": "weft.cli.object:objects",
    "placement": "weft.cli.placement:placement",
    "put": "weft.cli.object:put",
    "quota": "weft.cli.quota:quota",
    "receipt": "weft.cli.receipt:receipt",
    "region": "weft.cli.region_data:region",
    "run": "weft.cli.run:run",
    "save": "weft.cli.load:save",
    "schedule": "weft.cli.placement:schedule",
    "secret": "weft.cli.secret:secret",
    "service": "weft.cli.service:service",
    "status": "weft.cli.status:status",
    "tls": "weft.cli.tls:tls",
    "top": "weft.cli.top:top",
    "ui": "weft.cli.ui:ui",
    "up": "weft.cli.up:up",
    "witness": "weft.cli.servers:witness",
}
_SECTIONS: Final = {
    "Common commands": {
        "up": "Create a cluster on this machine, or join one, and lend memory.",
        "down": "Stop Weft on this machine.",
        "status": "Show coordinators, nodes, regions, memory by user, caches and inference engines.",
        "run": "Run an unmodified program with more memory than this machine has.",
        "top": "Monitor machines, jobs, regions and traffic.",
        "ui": "Print the dashboard's URL.",
        "job": "Run a program in a Slurm job, with a private, encrypted cluster on the job's nodes.",
        "doctor": "Check this machine's support for Weft, and show how to fix what is missing.",
        "demo": "Try Weft on a temporary local cluster.",
    },
    "Data": {
        "load": "Load an array, a table or a model into the pool.",
        "save": "Save an array, a table or a model to a file.",
        "region": "Manage regions: named ranges of cluster memory.",
        "cache": "Manage key-value caches, which use spare cluster memory.",
        "put": "Store FILE (`-` for standard input) as a replicated object, and print its hash.",
        "get": "Fetch an object by name, hash, or a hash prefix of at least 16 hex digits.",
        "object": "Store, fetch, list and find objects.",
        "mount": "Mount regions and objects, or a cached dataset, as files (FUSE), until Ctrl-C or `umount`.",
        "guest": "Run VMs on pooled memory, and live-migrate them between machines.",
    },
    "Administration": {
        "join": "Print the command that joins another machine to the cluster.",
        "node": "Run this machine's node; list, drain, resume and remove nodes.",
        "quota": "Limit the memory that each user may hold.",
        "service": "Run Weft on this machine as a systemd service.",
        "secret": "Rotate the cluster's secret, and print API tokens.",
        "encryption": "Show which links are encrypted, or turn encryption on or off.",
        "tls": "Create TLS certificates to encrypt traffic between machines.",
        "coordinator": "Run the coordinator.",
        "bench": "Measure transfer latency and throughput.",
    },
    "Event log and placement": {
        "events": "Print the event log.",
        "ledger": "Inspect, verify and rebuild the event log.",
        "chain": "Run four or more coordinators that tolerate a malicious one.",
        "witness": "Run a server that stores a copy of the event log.",
        "receipt": "Request and verify signed receipts for placement decisions.",
        "placement": "Show the preferred storage nodes for an object, given its hash.",
        "schedule": "Show the node that the scheduler would select for a workload's resource requirements.",
    },
}
"""The help's list of commands. It repeats their summaries, so that it need not import them."""
_MEANT: Final = {
    "drain": "`weft node drain NODE`",
    "leave": "`weft down`",
    "list": "`weft status`, `weft region list` or `weft object list`",
    "ls": "`weft status`, `weft region list` or `weft object list`",
    "nodes": "`weft node list`",
    "ps": "`weft top`",
    "rm": "`weft region delete NAME` or `weft object remove NAME`",
    "rotate": "`weft secret rotate`",
    "start": "`weft up`",
    "stop": "`weft down`",
    "token": "`weft secret token`",
    "undrain": "`weft node resume NODE`",
}
_COMPLETION_VARIABLE: Final = "_WEFT_COMPLETE"
"""Set by the shell when it asks for completions."""
_EPILOG: Final = """\b
Shell completion:
  bash  eval "$(_WEFT_COMPLETE=bash_source weft)"   in ~/.bashrc
  zsh   eval "$(_WEFT_COMPLETE=zsh_source weft)"    in ~/.zshrc
  fish  _WEFT_COMPLETE=fish_source weft | source    in config.fish"""


@click.group(
    cls=LazyGroup,
    modules=_MODULES,
    sections=_SECTIONS,
    meant=_MEANT,
    epilog=_EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, prog_name="weft")
def weft() -> None:
    """Weft pools the memory of ordinary machines: far memory and shared arrays over TCP."""


def main() -> None:
    """The entry point of the `weft` script."""
    _open_missing_streams()
    mask_credentials()
    for stream in (sys.stdout, sys.stderr):
        # On a terminal that is not UTF-8, letters that it lacks appear as question marks.
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="replace")
    clean_streams()
    warnings.showwarning = show_warning
    if _COMPLETION_VARIABLE in os.environ:
        from weft.cli.completion import add_completion

        add_completion(weft)
    # Otherwise Python walks through all imported modules at its end, which takes a fifth of a short command's time.
    atexit.register(gc.freeze)
    if sys.argv[1:2] == ["run"]:
        _run_as_wrapper()
    else:
        _run_command()


def _run_command() -> None:
    """Import the command first, and keep the garbage collector away from its modules, in which it finds nothing."""
    if len(sys.argv) > 1:
        gc.disable()
        weft.get_command(click.Context(weft), sys.argv[1])
        gc.freeze()
        gc.enable()
    weft(prog_name="weft")


def _run_as_wrapper() -> None:
    """`weft run` starts under the limits of its program, which even its imports may exceed."""
    from weft.jobs.diagnostics.system_failures import explaining_system_failures
    from weft.runtime.start_state import prepare_wrapper

    prepare_wrapper()
    with explaining_system_failures():
        _run_command()


def _open_missing_streams() -> None:
    """Open `/dev/null` for standard streams that are closed, as under some schedulers.

    Otherwise the next file or socket gets its number, and whatever writes to the stream writes there.
    """
    for number, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        try:
            os.fstat(number)
        except OSError:
            # The kernel gives out the lowest free number, which is this one.
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
            setattr(sys, name, os.fdopen(number, mode, closefd=False))


if __name__ == "__main__":
    main()
