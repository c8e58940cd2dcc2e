"""Runs a program with a library that gives it memory whose pages may be on other machines. Needs no root."""

import os
import signal
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from weft import config
from weft.dataplane import measure_memory
from weft.jobs import program
from weft.jobs.diagnostics.heap_limits import dask_overrides
from weft.jobs.disk import Disk
from weft.jobs.messages import warn
from weft.jobs.registration_caches import registration_cache_overrides
from weft.jobs.single_copy import single_copy_overrides
from weft.jobs.sizes import Sizes, is_cgroup_limit
from weft.jobs.supervision.supervisor import Supervisor
from weft.jobs.unservable_programs import LIBRARY, needs_gate
from weft.runtime.wrapped_program import Ending

# What a shell returns for a program that touched a lost page.
_LOST_PAGE: Final = 128 + signal.SIGBUS


def run_by_library(
    coordinator: str | None,
    region: str,
    command: Sequence[str],
    sizes: Sizes,
    disk: Disk,
    *,
    is_verbose: bool,
    outage_timeout_s: float = 0.0,
    waits_for_all: bool = False,
) -> Ending:
    """Run the program and return how it has ended. `region` begins the names of its memory on other machines.

    Without a coordinator, all of its memory stays on this machine: compressed, or on the `disk`.
    """
    with (
        _loadable() as library,
        Supervisor(
            coordinator, region, command, sizes, disk, outage_timeout_s=outage_timeout_s, is_verbose=is_verbose
        ) as supervisor,
    ):
        needed = {"WEFT_RUN": supervisor.variable, **registration_cache_overrides(os.environ), **_gate_variables()}
        environment = {
            "LD_PRELOAD": " ".join([str(library), *os.environ.get("LD_PRELOAD", "").split()]),
            # The library carries these into a step that has its own environment.
            "WEFT_RUN_VARIABLES": " ".join([*needed, "WEFT_HIDE_KERNEL_FEATURES"]),
            **needed,
            **_loader_variables(),
            **(dask_overrides(os.environ) if is_cgroup_limit(measure_memory()) else {}),
        }
        ending = program.run(
            command,
            lambda: os.environ.update(environment),
            supervisor.start,
            on_stop=supervisor.note_stop_signal,
            release=supervisor.release,
            waits_for_all=waits_for_all,
        )
        supervisor.explain(ending.status)
    if ending.status == 0 and supervisor.has_lost_page:
        # In a system call, a lost page gives EFAULT or a short count. A script may also ignore a killed step.
        warn("the program exited with 0 after it had needed a lost page; do not trust its results")
        ending = Ending(_LOST_PAGE)
    if (
        ending.status == _LOST_PAGE
        and sizes.replicas == 1
        and coordinator is not None
        and not supervisor.has_lost_disk_page
    ):
        warn("`weft run --replicas 2` stores each page on two machines, and survives the failure of one")
    return ending._replace(skips_finalization=not supervisor.cluster.needs_finalization)


def _loader_variables() -> dict[str, str]:
    """With an audit library, the loader lays out thread-local data before it knows this library's."""
    if not config.text_of(os.environ, "LD_AUDIT"):
        return {}
    tunables = ["glibc.rtld.optional_static_tls=4096", config.text_of(os.environ, "GLIBC_TUNABLES")]
    return {"GLIBC_TUNABLES": ":".join(filter(None, tunables))}


def _gate_variables() -> dict[str, str]:
    """Tell the library whether to intercept system calls. Tests ask for its stress mode."""
    if not needs_gate():
        return {"WEFT_RUN_GATE": "off"}
    is_stressed = config.text_of(os.environ, "WEFT_RUN_GATE") == "stress"
    return {"WEFT_RUN_GATE": "stress" if is_stressed else "on", **single_copy_overrides(os.environ)}


@contextmanager
def _loadable() -> Iterator[Path]:
    """The library under a name that the loader accepts: a space or a colon would end it."""
    if not set(" :") & set(str(LIBRARY)):
        yield LIBRARY
        return
    with tempfile.TemporaryDirectory(prefix="weft-run-") as folder:
        link = Path(folder) / LIBRARY.name
        link.symlink_to(LIBRARY)
        yield link
