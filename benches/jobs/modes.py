"""The modes in which a job runs with part of its memory local. Each sets up what it needs, and removes it again."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from benches.jobs.sampled_run import Launch
from harness import network
from harness.cgroups import charged_for, control_group, limit_file, throttled_disk
from harness.clusters import lenders
from harness.swap import file_area, require_weft_swap, swapped_to, zram_area, zram_used_bytes, zswap, zswap_pool_bytes
from weft.model.constants import MIB

_ROUND_TRIP_MS = 0.5
# The baseline of a general-purpose cloud volume, such as AWS gp3.
_CLOUD_IOPS, _CLOUD_BYTES_PER_S = 3_000, 125_000_000
_ZSWAP_PERCENT = 20
"""The kernel's default size of the pool, here as a share of the local memory."""
_NO_TIER, _ENCRYPTED = {"WEFT_COMPRESSED_TIER": "off"}, {"WEFT_ENCRYPTION": "on"}
_OLDER_KERNEL = {"WEFT_HIDE_KERNEL_FEATURES": "after-5.10"}
_NO_PRIVILEGES = {"WEFT_HIDE_KERNEL_FEATURES": "privileges"}
_MOST_USERS = _ENCRYPTED | {"WEFT_HIDE_KERNEL_FEATURES": "privileges,after-6.1"}
"""The gate, and eviction by copying."""


@dataclass(frozen=True)
class Setup:
    """What a mode needs to know of a run."""

    folder: Path
    weft: Sequence[str]
    local_bytes: int
    peak_bytes: int
    has_cgroup: bool
    """Whether `weft run` gets the cgroup of swap, and its defaults. Otherwise it gets `--local`, and more memory."""
    flags: Sequence[str] = ("-v",)
    """A baseline gets none, because `-v` costs older versions CPU time."""

    @property
    def remote_mib(self) -> int:
        """Enough for all of the job's memory, which an allocator other than its own may use less densely."""
        return self.peak_bytes * 3 // 2 // MIB + 64

    def supervisor(self, remote: str, way: str = "--library", disk: str = "off") -> list[str]:
        sizes = ["--local", str(self.local_bytes), "--remote", remote]
        if self.has_cgroup and way == "--library":
            sizes = ["--remote", "0"] if remote == "0" else []
        return ["env", f"WEFT_RUN_DISK={disk}", *self.weft, "run", *self.flags, way, *sizes, "--"]

    @contextmanager
    def cgroups(self) -> Iterator[list[Path]]:
        """Those of a job that runs with the library."""
        with control_group() if self.has_cgroup else nullcontext() as group:
            if group is not None:
                limit_file(group).write_text(str(self.local_bytes))
            yield [] if group is None else [group]


def allowed_bytes(local_bytes: int) -> int:
    """The most anonymous resident memory that `weft run` may use."""
    return local_bytes * 11 // 10 + 64 * MIB


@contextmanager
def _weft(
    setup: Setup,
    *,
    way: str = "--library",
    has_delay: bool = False,
    megabits: int = 0,
    settings: Mapping[str, str] | None = None,
) -> Iterator[Launch]:
    supervisor = setup.supervisor(f"{setup.remote_mib}MiB", way)
    lent_mib = setup.remote_mib // 2 + 16
    with ExitStack() as stack:
        if has_delay or megabits:
            stack.enter_context(network.link(_ROUND_TRIP_MS / 2 if has_delay else 0))
            if megabits:
                network.limit(megabits)
            environment = stack.enter_context(lenders(lent_mib, machine=network.LENDER))
            supervisor = network.BORROWER.command(*supervisor)
        else:
            environment = stack.enter_context(lenders(lent_mib))
        groups = stack.enter_context(setup.cgroups()) if way == "--library" else []
        yield Launch(supervisor, {**environment, **(settings or {})}, groups)


@contextmanager
def _weft_alone(setup: Setup, *, has_disk: bool) -> Iterator[Launch]:
    with setup.cgroups() as groups:
        yield Launch(setup.supervisor("0", disk=str(setup.folder) if has_disk else "off"), _MOST_USERS, groups)


@contextmanager
def _weft_swap(setup: Setup) -> Iterator[Launch]:
    require_weft_swap()
    with _weft(setup, way="--swap") as launch:
        yield launch


@contextmanager
def _swap_file(setup: Setup, pool_bytes: int = 0) -> Iterator[Launch]:
    with (
        control_group() as group,
        zswap(group, pool_bytes),
        file_area(setup.folder / "swap", setup.remote_mib * MIB) as area,
        swapped_to(area),
    ):
        limit_file(group).write_text(str(setup.local_bytes))
        yield Launch(groups=[group])


@contextmanager
def _zswap(setup: Setup) -> Iterator[Launch]:
    with _swap_file(setup, setup.local_bytes * _ZSWAP_PERCENT // 100) as launch, ExitStack() as stack:
        # Version 2 charges the pool by itself.
        if not (launch.groups[0] / "memory.zswap.max").exists():
            stack.enter_context(charged_for(launch.groups[0], setup.local_bytes, zswap_pool_bytes))
        yield launch


@contextmanager
def _zram(setup: Setup) -> Iterator[Launch]:
    """No cgroup is charged for zram's memory, so the job's limit is lowered by it, as on a machine of that size."""
    with (
        zram_area(2 * setup.peak_bytes) as area,
        swapped_to(area),
        control_group() as group,
        charged_for(group, setup.local_bytes, partial(zram_used_bytes, area)),
    ):
        yield Launch(groups=[group])


@contextmanager
def _cloud_disk(setup: Setup) -> Iterator[Launch]:
    with (
        _swap_file(setup) as launch,
        throttled_disk(launch.groups[0], setup.folder, _CLOUD_BYTES_PER_S, _CLOUD_IOPS) as group,
    ):
        yield replace(launch, groups=[*launch.groups, group])


Mode = Callable[[Setup], AbstractContextManager[Launch]]
LIBRARY_MODES: dict[str, Mode] = {
    "loopback": _weft,
    "loopback-tls": partial(_weft, settings=_ENCRYPTED),
    "loopback-tls-5.10": partial(_weft, settings=_ENCRYPTED | _OLDER_KERNEL),
    "loopback-tls-gate": partial(_weft, settings=_ENCRYPTED | _NO_PRIVILEGES),
    "loopback-user": partial(_weft, settings=_MOST_USERS),
    "loopback-no-tier": partial(_weft, settings=_NO_TIER),
    "link": partial(_weft, has_delay=True),
    "link-tls": partial(_weft, has_delay=True, settings=_ENCRYPTED),
    "link-no-tier": partial(_weft, has_delay=True, settings=_NO_TIER),
    "link-user": partial(_weft, has_delay=True, settings=_MOST_USERS),
    "gigabit": partial(_weft, megabits=1000),
    "gigabit-no-tier": partial(_weft, megabits=1000, settings=_NO_TIER),
    "gigabit-user": partial(_weft, megabits=1000, settings=_MOST_USERS),
    "compress-user": partial(_weft_alone, has_disk=False),
    "disk-user": partial(_weft_alone, has_disk=True),
}
WEFT_MODES: dict[str, Mode] = LIBRARY_MODES | {"loopback-swap": _weft_swap}
MODES: dict[str, Mode] = WEFT_MODES | {
    "swap-file": _swap_file,
    "zswap": _zswap,
    "zram": _zram,
    "cloud-disk": _cloud_disk,
}
DEFAULT_MODES = ("loopback", "loopback-tls", "link", "link-tls", "swap-file", "zswap", "cloud-disk")
