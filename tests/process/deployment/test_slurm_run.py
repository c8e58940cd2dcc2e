"""`weft job -- weft run` without options, under Debian's Slurm with cgroup limits; `make test-slurm` runs these."""

import hashlib
import random
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.slurm import PRIVILEGED, Slurm, slurm
from weft.model.sizes import parse_size

pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(400)]

NOBODY = 65534
NODES = ("ada", "bob", "cyd", "dan")
MEM_MIB = 448
"""Weft's own processes take a third of this on the first node."""
FILL = """
import hashlib, os, random, sys, tempfile
# Each task has its own size. The content is incompressible, and goes through system calls after its eviction.
mib = int(sys.argv[1:][int(os.environ["SLURM_PROCID"]) % len(sys.argv[1:])])
blocks = [random.Random(seed).randbytes(1 << 20) for seed in range(mib)]
digest = hashlib.sha256()
with tempfile.TemporaryFile(buffering=0) as file:
    for block in blocks:
        assert os.pwrite(file.fileno(), block, 0) == len(block)
        digest.update(os.pread(file.fileno(), len(block), 0))
os.write(1, f"{mib} {digest.hexdigest()}\\n".encode())
"""
LENT = """
import sys, weft
from harness.waiting import wait_until
def lending():
    return sorted(one.node_id for one in weft.connect().describe().members if one.lend_bytes > 1 << 20)
wait_until(lambda: lending() == sys.argv[1:], describe_failure=lambda: str(lending()))
"""


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    with slurm(tmp_path_factory.mktemp("slurm"), NODES, limits_memory=not hasattr(request, "param")) as made:
        (made.home / "fill.py").write_text(FILL)
        (made.home / "lent.py").write_text(f"import sys; sys.path.append({str(Path(__file__).parents[3])!r}){LENT}")
        yield made


def run(cluster: Slurm, user: int, script: str, *options: str) -> str:
    """The output of a job that must succeed."""
    # The disk has no limit, so spilling would hide a lender that takes the program's memory.
    job = cluster.submit(user, f"export WEFT_LEND_TO_DISK=off; {script}", "--nodes=4", f"--mem={MEM_MIB}M", *options)
    assert cluster.await_end(job, deadline_s=300)["ExitCode"] == "0:0", cluster.output(job)
    # A busy machine can stretch a run until this advice is printed.
    return re.sub(r"(?m)^weft: \S+ was stalled on memory.*\n", "", cluster.printed(job))


def filled(mib: int) -> str:
    """The line that `FILL` must print."""
    digest = hashlib.sha256()
    for seed in range(mib):
        digest.update(random.Random(seed).randbytes(1 << 20))
    return f"{mib} {digest.hexdigest()}\n"


def sizes_mib(output: str) -> list[tuple[int, int]]:
    """The values of --local and --remote that each `weft run -v` has printed."""
    found = re.findall(r"--local is (\S+ \S+), and --remote is (\S+ \S+)", output)
    return [(parse_size(local) >> 20, parse_size(remote) >> 20) for local, remote in found]


def test_program_of_twice_the_memory_is_oom_killed_without_weft(cluster: Slurm) -> None:
    job = cluster.submit(NOBODY, f"python fill.py {2 * MEM_MIB}", "--nodes=4", f"--mem={MEM_MIB}M")
    assert cluster.await_end(job)["JobState"] == "OUT_OF_MEMORY", cluster.output(job)


@pytest.mark.parametrize("user", [NOBODY, PRIVILEGED], ids=["unprivileged", "with_device"])
def test_program_of_twice_the_memory_needs_no_options(cluster: Slurm, user: int) -> None:
    if user == NOBODY and Path("/proc/sys/vm/unprivileged_userfaultfd").read_text().strip() != "0":
        pytest.skip("needs vm.unprivileged_userfaultfd=0")
    rights = "grep CapEff /proc/self/status; test -r /dev/userfaultfd; echo $?"
    output = run(cluster, user, f"{rights}; weft job -- weft run -- python fill.py {2 * MEM_MIB}")
    assert output == f"CapEff:\t{0:016}\n{int(user == NOBODY)}\n{filled(2 * MEM_MIB)}"
    assert cluster.leftovers() == []


def test_node_lends_nothing_while_its_program_runs(cluster: Slurm) -> None:
    script = "weft run -- python lent.py bob cyd dan && python lent.py ada bob cyd dan"
    assert run(cluster, PRIVILEGED, f"weft job -- sh -c '{script}'", "--mem=1G") == ""


def test_script_runs_one_program_after_the_other(cluster: Slurm) -> None:
    script = "weft run -- python fill.py 700 && weft run -- python fill.py 700"
    assert run(cluster, PRIVILEGED, f"weft job -- sh -c '{script}'") == 2 * filled(700)


def test_replicas_are_stored_on_the_other_nodes(cluster: Slurm) -> None:
    assert run(cluster, PRIVILEGED, f"weft job -- weft run --replicas 2 -- python fill.py {MEM_MIB}") == filled(MEM_MIB)


def test_tasks_on_some_nodes_borrow_from_the_others(cluster: Slurm) -> None:
    output = run(cluster, PRIVILEGED, "weft job -- srun -N2 -n2 weft run -- python fill.py 290")
    assert output == 2 * filled(290)


def test_task_of_a_step_on_all_nodes_borrows_what_the_others_leave_idle(cluster: Slurm) -> None:
    output = run(cluster, PRIVILEGED, f"weft job -- srun weft run -- python fill.py {MEM_MIB} 1 1 1")
    assert sorted(output.splitlines(keepends=True)) == [*3 * [filled(1)], filled(MEM_MIB)]


def test_tasks_of_one_node_share_its_memory(cluster: Slurm) -> None:
    command = "weft job -- srun -N1 -n2 weft run -v -- python fill.py 500"
    output = run(cluster, PRIVILEGED, command, "--mem=640M", "--ntasks-per-node=2")
    assert output.count(filled(500)) == 2
    assert [96 < local < 200 for local, _ in sizes_mib(output)] == [True, True]


def test_job_of_one_node_only_compresses(cluster: Slurm) -> None:
    program = f"print(len(bytearray(b'x') * ({2 * MEM_MIB} << 20)) >> 20)"
    output = run(cluster, PRIVILEGED, f'weft job -- weft run -- python -c "{program}"', "--nodes=1")
    warning = "weft: no other node lends memory, so memory over .* stays on this node; request --nodes=2 or more"
    assert re.fullmatch(f"{warning}\n{2 * MEM_MIB}\n", output)


def test_shell_of_an_interactive_step_is_one_task(cluster: Slurm) -> None:
    typed = "srun -N2 -n8 --mem=1G --pty sh -c '[ ! -t 0 ] || weft job -- weft run -v -- true'"
    [(local, remote)] = sizes_mib(cluster.command("script", "-qec", typed, "/dev/null", user=PRIVILEGED))
    assert (local > 512, remote) == (True, 896)


@pytest.mark.parametrize("cluster", ["without_limits"], indirect=True)
def test_allocation_holds_where_no_cgroup_enforces_it(cluster: Slurm) -> None:
    assert run(cluster, PRIVILEGED, f"python fill.py {MEM_MIB}") == filled(MEM_MIB)
    [(local, remote)] = sizes_mib(run(cluster, PRIVILEGED, "weft job -- weft run -v -- true"))
    assert MEM_MIB // 4 < local < MEM_MIB // 2
    assert 2 * MEM_MIB < remote < 3 * MEM_MIB


def test_job_mounts_a_cached_folder_on_every_node(cluster: Slurm) -> None:
    (source := cluster.home / "source").mkdir()
    (source / "file").write_bytes(content := random.Random(1).randbytes(3 << 20))
    read = "srun sha256sum /tmp/data/file; sleep 3; weft cache list --json"
    output = run(cluster, NOBODY, f"weft job --mount source:/tmp/data --immutable -- sh -c '{read}'")
    assert output.count(hashlib.sha256(content).hexdigest()) == len(NODES), output
    assert re.search(rf'"source_bytes": ?{len(content)}\b', output), output
