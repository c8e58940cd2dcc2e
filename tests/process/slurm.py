"""Debian's Slurm on machines of network namespaces, with a shared home directory and a cgroup for each job."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import weft
from harness.machines import DEADLINE_S, Machine
from harness.network import machines
from harness.waiting import wait_until
from tests.process.ordinary_user import own_device, reveal

NODES = ("ada", "bob", "cyd")
HOME = "/mnt/home"
"""Shared by all nodes, as over NFS."""
PRIVILEGED = 2
"""The only user who may open /dev/userfaultfd."""
_CGROUPS = Path("/sys/fs/cgroup")
_CONTROLLERS = ("memory", "freezer")
_LOCAL = ("/tmp", "/var/tmp", "/run/lock", "/dev/shm")
_SETTINGS = """
ClusterName=test
SlurmctldHost=ada(10.77.0.1)
AuthType=auth/none
CredType=cred/none
SlurmUser=root
StateSaveLocation=/mnt/state
SlurmdSpoolDir=/mnt/state
SlurmctldPidFile=/mnt/state/slurmctld.pid
SlurmdPidFile=/mnt/state/slurmd.pid
ProctrackType=proctrack/cgroup
TaskPlugin=task/cgroup
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,bf_interval=1
GresTypes=gpu
MpiDefault=none
KillWait=20
{nodes}
PartitionName=all Nodes=ALL Default=YES State=UP
"""


class Slurm:
    """A running Slurm. `home` is `HOME` as this process sees it."""

    def __init__(self, nodes: list[Machine], folder: Path) -> None:
        self.nodes, self.folder, self.home = nodes, folder, folder / "home"

    def command(self, *words: str, user: int = 0) -> str:
        """Run a command on the first node."""
        become = ("setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "env", f"HOME={HOME}")
        return self.nodes[0].run(*self.entering(self.nodes[0]), *become, *words)

    def submit(self, user: int, script: str, *options: str) -> str:
        """Submit a script for all nodes, and return the job's id."""
        flags = ("--parsable", "--nodes=3", "--mem=1G", f"--chdir={HOME}", "--output=%j.out", *options)
        return self.command("sbatch", *flags, "--wrap", script, user=user).strip()

    def output(self, job: str) -> str:
        path = self.home / f"{job}.out"
        return path.read_text() if path.exists() else ""

    def printed(self, job: str) -> str:
        """The output without the progress messages of `weft job`."""
        return re.sub(r"(?m)^weft job: (\d+ lender|still waiting).*\n", "", self.output(job))

    def await_end(self, job: str, deadline_s: float = 2 * DEADLINE_S) -> dict[str, str]:
        """Wait until a job has left its nodes, and return what `scontrol` says of it."""
        is_gone = lambda: job not in self.command("squeue", "--noheader", "--format=%i").split()  # noqa: E731
        wait_until(is_gone, deadline_s=deadline_s, describe_failure=lambda: self.output(job))
        return dict(word.split("=", 1) for word in self.command("scontrol", "show", "job", job).split() if "=" in word)

    def leftovers(self) -> list[str]:
        """The nodes' temporary files, the hidden files at home, and the processes of all users but root."""
        files = [*self.folder.glob("local/*/*/*"), *self.home.glob(".*")]
        found = [str(path) for path in files]
        for process in (process for node in self.nodes for process in node.processes()):
            with suppress(OSError):
                if Path(f"/proc/{process}").stat().st_uid != 0:
                    found.append(Path(f"/proc/{process}/cmdline").read_text())
        return found

    def entering(self, node: Machine, *first: str) -> list[str]:
        """The words before a command that sees this node's files. `first` are further steps."""
        own = shlex.quote(str(self.folder))
        steps = [
            "mount -t tmpfs -o mode=755 scratch /mnt",
            f"mkdir {HOME} /mnt/state /mnt/etc /mnt/local",
            *(f"mount --bind {own}/{name} /mnt/{name}" for name in ("home", "etc")),
            *(f"mount --bind {own}/{name}/{node.name} /mnt/{name}" for name in ("state", "local")),
            *reveal([Path(sys.base_prefix), Path(sys.prefix), Path(weft.__file__).parents[2]]),
            *own_device(PRIVILEGED),
            # As distributions have it.
            "! test -e /dev/fuse || { mknod -m 666 /mnt/fuse c 10 229 && mount --bind /mnt/fuse /dev/fuse; }",
            *(f"mount --bind /mnt/local/{index} {location}" for index, location in enumerate(_LOCAL)),
            *first,
            f'cd {HOME}; SLURM_CONF=/mnt/etc/slurm.conf exec "$@"',
        ]
        return ["unshare", "--mount", "sh", "-ec", "\n".join(steps), "sh"]


@contextmanager
def slurm(folder: Path, names: Sequence[str] = NODES, *, limits_memory: bool = True) -> Iterator[Slurm]:
    if not shutil.which("slurmd") or not all((_CGROUPS / name / "tasks").exists() for name in _CONTROLLERS):
        pytest.skip("needs slurmctld, slurmd and slurm-client, and cgroup v1")
    with ExitStack() as stack:
        groups = {name: stack.enter_context(_cgroups(name)) for name in names}
        made = Slurm(stack.enter_context(machines(folder, *names)), folder)
        _make_folders(folder, made.nodes, limits_memory=limits_memory)
        daemons = [made.nodes[0].start(*made.entering(made.nodes[0]), "slurmctld", "-D")]
        for node in made.nodes:
            join = "".join(f"echo $$ >/mnt/{kind}/{path}/tasks; " for kind, path in groups[node.name].items())
            # With a cgroup namespace, this node's cgroups are the root of what it mounts.
            outside = ("unshare", "--mount", "sh", "-ec", _mounting("/mnt") + f'; {join}exec "$@"', "sh")
            inside = made.entering(node, _mounting(str(_CGROUPS)))
            daemons.append(node.start(*outside, "unshare", "--cgroup", *inside, "slurmd", "-D", "-N", node.name))
        for daemon in daemons:
            stack.callback(_stop, daemon)
        wait_until(lambda: made.command("sinfo", "--noheader", "--format=%D %T").split() == [str(len(names)), "idle"])
        yield made


def _mounting(at: str) -> str:
    each = (f"mkdir {at}/{name}; mount -t cgroup -o {name} cgroup {at}/{name}" for name in _CONTROLLERS)
    return "; ".join([f"mount -t tmpfs -o mode=755 cgroups {at}", *each])


def _make_folders(folder: Path, nodes: Sequence[Machine], *, limits_memory: bool) -> None:
    names = [node.name for node in nodes]
    shared = [folder / "local" / name / str(index) for name in names for index in range(len(_LOCAL))]
    for path in (folder / "home", *shared):
        path.mkdir(parents=True)
        path.chmod(0o1777)
    for path in (folder / "etc", *(folder / "state" / name for name in names)):
        path.mkdir(parents=True)
    lines = (f"NodeName={node.name} NodeAddr={node.address} CPUs=4 RealMemory=4096 Gres=gpu:2" for node in nodes)
    (folder / "etc" / "slurm.conf").write_text(_SETTINGS.format(nodes="\n".join(lines)))
    # Slurm only counts GPUs, so any device file will do.
    (folder / "etc" / "gres.conf").write_text("Name=gpu File=/dev/null\nName=gpu File=/dev/zero\n")
    # The swap limit keeps a machine with swap from rescuing a job that exceeds its memory.
    limits = "ConstrainRAMSpace=yes\nConstrainSwapSpace=yes\n" if limits_memory else ""
    (folder / "etc" / "cgroup.conf").write_text(f"CgroupPlugin=cgroup/v1\n{limits}")


@contextmanager
def _cgroups(node: str) -> Iterator[dict[str, str]]:
    """New cgroups below those of this process: the path for each controller."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    paths = {name: f"{own[name]}/weft{os.getpid()}-{node}".strip("/") for name in _CONTROLLERS}
    for name, path in paths.items():
        (_CGROUPS / name / path).mkdir()
    try:
        yield paths
    finally:
        for name, path in paths.items():
            for group, _, _ in os.walk(_CGROUPS / name / path, topdown=False):
                wait_until(lambda group=group: not Path(group, "tasks").read_text())
                Path(group).rmdir()


def _stop(daemon: "subprocess.Popen[str]") -> None:
    daemon.terminate()
    daemon.communicate(timeout=DEADLINE_S)
