"""Checks library mode as an ordinary user, in a guest with cgroup v2 (`make test-zswap`).

It leaves its cgroups behind, so it is not meant for a real machine.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

from harness.clusters import lenders
from tests.kernels.guest import USER
from tests.process.run.filling_programs import FILL, FILL_UNPAGED

LIMIT_MIB = 256
DEADLINE_S = 1200
FILL_SHARED = FILL_UNPAGED.replace("file.fileno(), 400 << 20, mmap.MAP_PRIVATE", "-1, 400 << 20, mmap.MAP_SHARED")


class Cgroup:
    """A limit on the parent of the jobs' cgroups, as Slurm and systemd set it."""

    def __init__(self, name: str, limit: str, environment: dict[str, str]) -> None:
        self._folder, self._environment = Path("/sys/fs/cgroup", name), os.environ | environment
        self._folder.mkdir()
        (self._folder / limit).write_text(f"{LIMIT_MIB}M")
        (self._folder / "cgroup.subtree_control").write_text("+memory")

    def start(self, step: str, *code: str) -> "subprocess.Popen[str]":
        """Start Python under `weft run`, without sizes, in a child cgroup."""
        (self._folder / step).mkdir(exist_ok=True)
        enter = ["sh", "-ec", f'echo $$ >{self._folder / step}/cgroup.procs; exec "$@"', "sh"]
        user = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
        command = [*enter, *user, sys.executable, "-m", "weft.cli", "run", "-v", "--", sys.executable, "-Sc", *code]
        pipe = subprocess.PIPE
        return subprocess.Popen(
            command, env=self._environment, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        )


def finish(job: "subprocess.Popen[str]", *statuses: int) -> str:
    output, _ = job.communicate(timeout=DEADLINE_S)
    print(output, flush=True)
    assert job.returncode in statuses, job.returncode
    return output


def check_default_size(output: str) -> None:
    """It is nearly all that the cgroup has beside `weft run`, and the job was paged."""
    found = re.search(r"--local is ([\d.]+) MiB", output)
    assert found is not None
    assert LIMIT_MIB / 2 < float(found[1]) <= (LIMIT_MIB - 64) / 1.1
    assert "pages were evicted" in output


def check_disk_alone() -> None:
    """A job of eight times its cgroup, without a cluster."""
    subprocess.run("mkfs.ext4 -q /dev/vda; mkdir /disk; mount /dev/vda /disk; chmod 1777 /disk", shell=True, check=True)
    job = Cgroup("disk", "memory.max", {"TMPDIR": "/disk"}).start("a", FILL, str(8 * LIMIT_MIB))
    assert "on the disk of /disk" in finish(job, 0)


def main() -> None:
    check_disk_alone()
    with lenders(600) as environment:
        for limit in ("memory.max", "memory.high"):
            check_default_size(finish(Cgroup(f"lone-{limit}", limit, environment).start("a", FILL, "230"), 0))

        together = Cgroup("together", "memory.max", environment)
        for job in [together.start("a", FILL, "140") for _ in range(2)]:
            finish(job, 0)

        late = Cgroup("late", "memory.max", environment)
        first = late.start("a", FILL, "140")
        assert first.stdout is not None
        assert "full\n" in first.stdout
        check_default_size(finish(late.start("b", FILL, "140"), 0))
        finish(first, 0)

        output = finish(Cgroup("killed", "memory.max", environment).start("a", FILL_SHARED), 137, -9)
        assert re.search(r"OOM-killed.* has 256.0 MiB.* could not be paged: that is shared memory", output)


if __name__ == "__main__":
    main()
