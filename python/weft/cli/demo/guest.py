"""`weft demo guest`: a Linux whose memory is mostly elsewhere moves to another machine, and finds all of it right.

1. Start a coordinator and three nodes, each as a separate process.
2. Boot a Linux in QEMU. It fills files with random bytes, three times as many as may be here, and checks them.
3. Start a second QEMU, as another machine would, and send the running guest there.
4. Let it check every file again.
"""

import re
import secrets
from typing import Final

import click
from rich.console import Console

from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Child, Crew
from weft.cli.demo.interrupt import demo_failures
from weft.cli.demo.linux import SmallLinux
from weft.cli.guest.options import find_guest_obstacle
from weft.client.cluster import connect
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.dataplane.tls import leave_tls
from weft.model.sizes import format_size
from weft.runtime.command_failed import CommandFailed

LENDERS: Final = ("ada", "grace", "hedy")
_LEND_BYTES: Final = 64 << 20
_MEMORY_MIB: Final = 128
_FILES: Final = 40
_LOCAL: Final = "20MiB"
_NAME: Final = "demo"
# An emulated machine boots in three seconds, and in much more on a busy machine.
_BOOT_S: Final = 120.0
_CHECK_S: Final = 60.0
_MOVE_S: Final = 60.0


@click.command()
def guest() -> None:
    """Boot a Linux VM whose memory is mostly remote, and live-migrate it."""
    if (obstacle := find_guest_obstacle()) is not None:
        raise CommandFailed(f"`weft guest` is unavailable: {obstacle}")
    with demo_failures():
        run(Console(highlight=False))


def run(console: Console) -> None:
    """Run the demo. Raises CommandFailed when a file is wrong."""
    secret = secrets.token_hex(32)
    with Crew({"WEFT_SECRET": secret, "WEFT_TRANSPORT": "tcp"}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        for name in LENDERS:
            console.print(start_node(crew, name, url, _LEND_BYTES).line)
        linux = SmallLinux.make(crew.folder / "linux")
        console.print(
            f"\nbooting a VM with {_MEMORY_MIB} MiB, of which {_LOCAL} may be local; it writes {_FILES} MiB of files"
        )
        here = _start(crew, url, linux)
        here.line_with("filled", _BOOT_S)
        _check_files(console, here)
        with connect(url, secret=secret) as cluster:
            leave_tls()
            (region,) = cluster.regions()
            use = region.info.attachments[0].reported
            if use is not None:
                console.print(
                    f"  {format_size(use.resident_bytes)} is local; {use.remote_faults:,} page faults were remote"
                )
        there = _start(crew, url, linux, "--again", "--node", "next-door")
        there.line_with("waiting for the guest", _MOVE_S)
        console.print("\nlive-migrating it to another QEMU")
        sent = crew.start(
            "send", "-m", "weft.cli", "guest", "send", _NAME, "--to", "next-door", environment={COORDINATOR: url}
        )
        if sent.wait(_MOVE_S) != 0:
            raise CommandFailed(f"live migration failed: {sent.last_line}")
        for line in sent.lines:
            console.print(f"  {line}")
        console.print(f"  the VM resumed: {there.line_with('goes on here', _MOVE_S).partition('here: ')[2]}")
        _check_files(console, there)
    console.print("\nall processes have exited, and all temporary files are deleted")
    console.print("next: `weft guest qemu -- ARGUMENTS` starts your own VM")


def _start(crew: Crew, url: str, linux: SmallLinux, *options: str) -> Child:
    words = ("guest", "qemu", "--name", _NAME, "--local", _LOCAL, *options, "--", *linux.arguments(_MEMORY_MIB, _FILES))
    return crew.start("the guest", "-m", "weft.cli", *words, environment={COORDINATOR: url})


def _check_files(console: Console, guest: Child) -> None:
    """Let the guest check every file once. Raises CommandFailed if one has changed."""
    unchecked = set(range(_FILES))
    while unchecked:
        line = guest.line_with("check ", _CHECK_S)
        found = re.search(r"check (\d+) (\w+)", line)
        if found is None:
            continue
        if found[2] != "right":
            raise CommandFailed(f"a file of the guest has changed: {line}; please report this")
        unchecked.discard(int(found[1]) % _FILES)
    console.print(f"  it has checked its {_FILES} files: all intact")
