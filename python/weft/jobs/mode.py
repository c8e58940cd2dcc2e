"""Chooses between library mode and swap mode."""

from pathlib import Path
from typing import Final

from weft.dataplane import report_machine
from weft.jobs.swap.obstacles import find_swap_obstacle
from weft.jobs.unservable_programs import find_obstacle, find_obstacle_in_file, needs_gate
from weft.runtime.command_failed import CommandFailed
from weft.runtime.container import in_container

_SWAP_INSTEAD: Final = (
    "Use `weft run --swap`, which adds a swap area for the whole machine, so other programs' pages can be stored on "
    "lenders too"
)


def choose_mode(program: Path, way: str | None) -> tuple[str, str]:
    """How the program gets its memory, and why. Raises CommandFailed if there is no way here."""
    if way == "swap":
        if (no_swap := find_swap_obstacle()) is not None:
            raise CommandFailed(f"`weft run --swap` does not work here: {no_swap}")
        return "swap", f"using kernel swap for {program}: --swap was given"
    no_library = find_obstacle_in_file(program) or find_obstacle(program)
    if no_library is None:
        gate = ", and intercepting its system calls, because this user may not handle page faults in them"
        return "library", f"using the LD_PRELOAD library for {program}{gate if needs_gate() else ''}"
    # Swap mode needs `--privileged`, which is too much to ask of a container that only lacks userfaultfd.
    is_flag_enough = in_container() and not report_machine().get("userfaultfd") and not find_obstacle_in_file(program)
    if way == "library" or is_flag_enough:
        raise CommandFailed(f"`weft run` does not work here: {no_library}")
    no_swap = find_swap_obstacle()
    also = f". {_SWAP_INSTEAD}" if no_swap is None else f", and {no_swap}"
    raise CommandFailed(f"`weft run` does not work here: {no_library}{also}")
