"""`weft job` under Debian's Slurm, for users without privileges; `make test-slurm` runs these."""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.encryption.capture import captured
from tests.process.slurm import NODES, Slurm, slurm
from weft.model.grant import http_token

pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(400)]

DAEMON, NOBODY = 1, 65534
RECIPE = (Path(__file__).parents[3] / "docs" / "recipes" / "use-weft-in-a-slurm-job.md").read_text()
NEIGHBOUR = """
import json, os, pathlib, sys, time, weft
from weft.client.regions.region_layout import lenders_of
own, other = map(pathlib.Path, sys.argv[1:])
def meet(suffix, text):
    own.with_suffix(".draft").write_text(text)
    own.with_suffix(".draft").rename(own.with_suffix(suffix))
    while not other.with_suffix(suffix).exists():
        time.sleep(0.1)
    return other.with_suffix(suffix).read_text()
def refusal(action):
    try:
        return f"allowed: {action()}"
    except weft.errors.WeftError as error:
        return error.code
cluster = weft.connect()
array = cluster.array("x", 96 << 20, "u1")
array[:] = os.getuid() % 251
addresses = [(one.tcp_addr, one.tcp_port) for one in cluster.endpoints().endpoints.values()]
url, addresses = json.loads(meet(".ready", json.dumps([cluster.url, addresses])))
with weft.Endpoint() as endpoint:
    refusals = [refusal(lambda: endpoint.connect(tuple(one))) for one in addresses]
urls = (url, "http://127.0.0.1:" + url.rpartition(":")[2])
refusals += [refusal(weft.connect(one).describe) for one in urls]
os.environ["WEFT_ENCRYPTION"] = "off"
refusals += [refusal(weft.connect(one).describe) for one in urls]
meet(".done", "")
print(json.dumps({
    "lenders": sorted(set(lenders_of(array.region.layout))),
    "is_right": bool((array[:] == os.getuid() % 251).all()),
    "regions": len(cluster.capacity().regions),
    "refusals": refusals,
}))
sys.exit(7)
"""
PRIVATE = """
import os, pathlib, time, weft
cluster = weft.connect()
cluster.array("x" + os.environ["SLURM_PROCID"], 1 << 17, "S64")[:] = cluster.secret[::-1]
os.umask(0o077)
pathlib.Path("private").write_text(cluster.secret.decode() + " " + os.environ["WEFT_SECRET_SOCKET"])
print("stored", flush=True)
while pathlib.Path("private").exists():
    time.sleep(0.1)
"""
THIEF = """
import socket, sys
connection = socket.socket(socket.AF_UNIX)
connection.connect("\\0" + sys.argv[1])
print(connection.recv(100))
"""
HOLDER = """
import time, weft
with weft.connect().region("r", size="64MiB", temporary=True).attach("exclusive") as memory:
    memory.write(0, b"held")
    print("holding", flush=True)
    time.sleep(600)
"""
POOL = """
import json, os, weft
from weft.jobs.slurm.allocation import expand_hosts, read_components
parts = read_components(os.environ)
allocated = sum(mib for part in parts for mib, hosts in part.hosts_by_mib.items() for _ in expand_hosts(hosts))
lent = [member.lend_bytes >> 20 for member in weft.connect().describe().members]
print("pool", json.dumps([allocated, lent]))
"""
TRAINER = """
import signal, sys, time, weft
warning = signal.Signals["SIG" + sys.argv[1]]
signal.pthread_sigmask(signal.SIG_BLOCK, {warning})
signal.signal(warning, lambda *_: came.append(True))
state, came = weft.connect().array("state", 1 << 20), []
state[:] = 1
signal.pthread_sigmask(signal.SIG_UNBLOCK, {warning})
print("training", flush=True)
while not came:
    time.sleep(0.05)
time.sleep(1)  # Lenders that react to the signal are gone by then.
print("saved", int(state[:].sum()), flush=True)
"""
# sbatch's options, the variables that the script exports, and the nodes and MiB that the job gets
SHAPES = [
    ("-N2 --mem=1000M", "", 2, 2000),
    ("-N1 --array=0-1 --mem-per-cpu=1000M", "SLURM_MEM_PER_NODE=100", 1, 1000),
    ("-N1 --mem=0", "", 1, 4096),
    ("-N1 --exclusive --mem-per-cpu=500M", "", 1, 2000),
    ("-n5 -N2 --mem-per-cpu=1000M", "", 2, 5000),
    ("-N2 --ntasks-per-node=2 -c2 --mem-per-cpu=500M", "SRUN_CPUS_PER_TASK=2", 2, 4000),
    ("-N1 -n4 --ntasks-per-core=1 --hint=nomultithread --mem-per-cpu=500M", "SLURM_EXACT=1", 1, 2000),
    ("-N2 -n16 --overcommit -m plane=2 --mem=1000M", "SLURM_EXCLUSIVE=", 2, 2000),
    (
        "-N1 -n2 --threads-per-core=1 --mem-per-cpu=1000M",
        "SLURM_LABELIO=1 SLURM_UNBUFFEREDIO=1 SRUN_OUTPUT=none",
        1,
        2000,
    ),
    ("-N2 --gres=gpu:2 --mem-per-gpu=600M", "", 2, 2400),
    ("-N2 --gpus=3 --mem-per-gpu=1000M", "", 2, 3000),
    ("-N1 --gpus-per-node=2 --cpus-per-gpu=2 --mem-per-cpu=500M", "", 1, 2000),
    ("-N2 -n3 --gpus-per-task=1 --mem-per-gpu=1000M", "", 2, 3000),
    ("-N1 --gpus=2 --ntasks-per-gpu=2 --mem-per-cpu=500M", "", 1, 2000),
    ("-N1 --sockets-per-node=1 --gpus-per-socket=1 --gpu-bind=closest --mem=1000M", "", 1, 1000),
    # A job that is submitted from another job inherits variables that contradict its own request.
    ("-N1 --mem=1000M", "SLURM_MEM_PER_CPU=100 SLURM_MEM_PER_GPU=100", 1, 1000),
    ("-N1 -c2 --mem=1000M", "SLURM_CPUS_PER_TASK=8 SRUN_CPUS_PER_TASK=8 SLURM_TRES_PER_TASK=cpu=1", 1, 1000),
    ("-N1 --mem=1000M", "SLURM_GRES=gpu:a100:1 SLURM_GPUS=1 SLURM_GPUS_PER_NODE=a100:1", 1, 1000),
    ("-N1 --mem-per-cpu=1000M : -N2 -n4 --mem-per-cpu=1000M", "", 3, 5000),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    with slurm(tmp_path_factory.mktemp("slurm")) as made:
        (made.home / "neighbour.py").write_text(NEIGHBOUR)
        (made.home / "holder.py").write_text(HOLDER)
        (made.home / "pool.py").write_text(POOL)
        (made.home / "trainer.py").write_text(TRAINER)
        yield made


def test_two_users_share_the_nodes_and_cannot_see_each_other(cluster: Slurm) -> None:
    names = {DAEMON: "first second", NOBODY: "second first"}
    jobs = [cluster.submit(user, f"weft job -- {sys.executable} neighbour.py {pair}") for user, pair in names.items()]
    for job in jobs:
        assert cluster.await_end(job)["ExitCode"] == "7:0", cluster.output(job)
        refusals = ["wrong_secret"] * 3 + ["BAD_TOKEN"] * 4
        expected = {"lenders": list(NODES), "is_right": True, "regions": 1, "refusals": refusals}
        assert json.loads(cluster.printed(job)) == expected
    assert cluster.leftovers() == []


def test_secret_and_data_reach_neither_the_network_nor_another_user(cluster: Slurm) -> None:
    """Slurm itself sends scripts, arguments, variables and output unencrypted."""
    (cluster.home / "private.py").write_text(PRIVATE)
    (cluster.home / "thief.py").write_text(THIEF)
    with captured(cluster.nodes[0]) as packets:
        job = cluster.submit(DAEMON, f"weft job -- srun {sys.executable} private.py")
        wait_until(
            lambda: cluster.printed(job).count("stored") == len(NODES),
            deadline_s=120,
            describe_failure=lambda: cluster.output(job),
        )
        secret, socket_name = (cluster.home / "private").read_text().split()
        assert cluster.command(sys.executable, "thief.py", socket_name, user=NOBODY) == "b''\n"
        (cluster.home / "private").unlink()
        assert cluster.await_end(job)["ExitCode"] == "0:0", cluster.output(job)
    assert socket_name.encode() in packets
    words = (secret, http_token(secret.encode()), secret[::-1])
    assert [word for word in words if word.encode() in packets or word in cluster.output(job)] == []


def test_recipe_runs(cluster: Slurm) -> None:
    [script], [program] = (re.findall(rf"```{kind}\n(.*?)```", RECIPE, re.DOTALL) for kind in ("sh", "python"))
    (cluster.home / "job.sh").write_text(script)
    (cluster.home / "fill.py").write_text(program)
    job = cluster.command("sbatch", "--parsable", "--output=%j.out", "job.sh", user=NOBODY).strip()
    assert cluster.await_end(job)["ExitCode"] == "0:0", cluster.output(job)
    assert sorted(cluster.printed(job).splitlines()) == [f"task {rank} wrote {rank + 1}.0" for rank in range(6)]


def test_lenders_keep_within_the_memory_of_the_job(cluster: Slurm) -> None:
    fill = "import weft; c = weft.connect(); print(c.capacity().lent_bytes >> 20); c.array('x', 1 << 30, 'u1')[:] = 1"
    fits = cluster.submit(NOBODY, f'weft job -- python -c "{fill}"')
    too_much = cluster.submit(NOBODY, "weft job --lend 2GiB -- true")
    assert cluster.await_end(fits)["ExitCode"] == "0:0", cluster.output(fits)
    assert 1024 <= int(cluster.printed(fits)) <= 3 * 896
    assert cluster.await_end(too_much)["ExitCode"] == "1:0"
    assert "exceeds the job's 1.0 GiB on that node; lend less, or raise --mem" in cluster.output(too_much)
    assert cluster.leftovers() == []


def test_late_node_is_awaited(cluster: Slurm) -> None:
    prolog = cluster.home / "late.sh"
    prolog.write_text('#!/bin/sh\n[ "$SLURMD_NODENAME" != ada ] || sleep 10\n')
    prolog.chmod(0o755)
    job = cluster.submit(NOBODY, "SLURM_TASK_PROLOG=$PWD/late.sh weft job -- weft status")
    assert cluster.await_end(job)["ExitCode"] == "0:0", cluster.output(job)
    assert "3 nodes" in cluster.output(job)
    assert "encryption: on" in cluster.output(job)


@pytest.mark.parametrize("state", ["CANCELLED", "TIMEOUT"])
def test_ended_job_leaves_nothing_behind(cluster: Slurm, state: str) -> None:
    job = cluster.submit(NOBODY, "weft job -- python holder.py", "--time=1" if state == "TIMEOUT" else "--time=5")
    wait_until(lambda: "holding" in cluster.output(job), describe_failure=lambda: cluster.output(job))
    assert len(cluster.leftovers()) > 2 * len(NODES)
    if state == "CANCELLED":
        cluster.command("scancel", job, user=NOBODY)
    assert cluster.await_end(job, deadline_s=200)["JobState"] == state
    assert cluster.leftovers() == []


def test_program_can_save_its_results_on_a_warning(cluster: Slurm) -> None:
    save = "import signal, weft; x = weft.connect().array('x', 3); x[:] = 2; "
    save += "signal.signal(10, lambda *_: print('saved', x[:].sum())); print('ready', flush=True); signal.pause()"
    job = cluster.submit(NOBODY, f'exec weft job -- python -c "{save}"', "--exclusive", "--cpus-per-task=2")
    wait_until(lambda: "ready" in cluster.output(job), describe_failure=lambda: cluster.output(job))
    cluster.command("scancel", "--batch", "--signal=USR1", job, user=NOBODY)
    assert (cluster.await_end(job)["ExitCode"], cluster.printed(job)) == ("0:0", "ready\nsaved 6.0\n")


@pytest.mark.parametrize(("options", "variables", "node_count", "mib"), SHAPES)
def test_pool_has_the_memory_of_the_job(
    cluster: Slurm, options: str, variables: str, node_count: int, mib: int
) -> None:
    directives = "\n#SBATCH hetjob\n".join(f"#SBATCH {one}" for one in f"--output=%j.out {options}".split(" : "))
    (cluster.home / "shape.sh").write_text(f"#!/bin/sh\n{directives}\n{variables} weft job -- python pool.py\n")
    job = cluster.command("sbatch", "--parsable", "shape.sh", user=NOBODY).strip()
    wait_until(lambda: not cluster.command("squeue", "--noheader"), describe_failure=lambda: cluster.output(job))
    check_pool(cluster.output(job), node_count, mib)


@pytest.mark.parametrize(
    "session",
    ["srun -N2 --mem=1000M --pty", "salloc -N2 -n4 --mem-per-cpu=500M", "salloc -N2 --mem=1000M srun -N1 -n1 --pty"],
)
def test_interactive_session_gets_a_pool(cluster: Slurm, session: str) -> None:
    # As in an interactive shell, nothing runs in the tasks that have no terminal.
    typed = f"{session} sh -c '[ ! -t 0 ] || weft job -- python pool.py'"
    check_pool(cluster.command("script", "-qec", typed, "/dev/null", user=NOBODY), 2, 2000)


def check_pool(output: str, node_count: int, mib: int) -> None:
    assert f"weft job: {node_count} lender" in output
    allocated, lent = json.loads(re.search(r"^pool (.*)", output, re.MULTILINE)[1])
    assert (allocated, len(lent)) == (mib, node_count), output
    # Less than 7/8 where the coordinator and the program run.
    assert mib * 5 // 8 <= sum(lent) <= mib * 7 // 8, output


@pytest.mark.parametrize(
    ("warning", "options"), [("TERM", ["--signal=TERM"]), ("INT", ["--signal=INT"]), ("TERM", [])], ids=str
)
def test_lenders_outlive_tasks_that_save_their_state(cluster: Slurm, warning: str, options: list[str]) -> None:
    job = cluster.submit(NOBODY, f"exec weft job -- srun -N1 -n1 python trainer.py {warning}")
    wait_until(lambda: "training" in cluster.output(job), describe_failure=lambda: cluster.output(job))
    cluster.command("scancel", *options, job, user=NOBODY)
    cluster.await_end(job)
    assert f"saved {1 << 20}" in cluster.output(job)
    assert cluster.leftovers() == []


def test_coordinator_is_reached_on_the_network_that_all_nodes_have(cluster: Slurm) -> None:
    """The first node has its default route on a network of its own, like a login node."""
    ada = cluster.nodes[0]
    ada.run("sh", "-ec", "ip link add wan0 type bridge; ip address add 10.88.0.1/24 dev wan0; ip link set wan0 up")
    try:
        ada.run("ip", "route", "add", "default", "dev", "wan0")
        script = "weft job -- printenv WEFT_COORDINATOR"
        job = cluster.submit(NOBODY, script, "--nodes=2", "--nodelist=ada,bob")
        assert cluster.await_end(job)["ExitCode"] == "0:0", cluster.output(job)
        assert cluster.printed(job).startswith(f"http://{ada.address}:")
    finally:
        ada.run("ip", "link", "delete", "wan0")
