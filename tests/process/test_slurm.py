"""`weft job` under Debian's Slurm, for users without privileges; `make test-slurm` runs these."""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.slurm import NODES, Slurm, slurm
from tests.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(400)]

DAEMON, NOBODY = 1, 65534
RECIPE = (Path(__file__).parents[2] / "docs" / "recipes" / "use-weft-in-a-slurm-job.md").read_text()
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
HOLDER = """
import time, weft
with weft.connect().region("r", size="64MiB", temporary=True).attach("exclusive") as memory:
    memory.write(0, b"held")
    print("holding", flush=True)
    time.sleep(600)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    with slurm(tmp_path_factory.mktemp("slurm")) as made:
        (made.home / "neighbour.py").write_text(NEIGHBOUR)
        (made.home / "holder.py").write_text(HOLDER)
        yield made


def test_two_users_share_the_nodes_and_cannot_see_each_other(cluster: Slurm) -> None:
    names = {DAEMON: "first second", NOBODY: "second first"}
    jobs = [cluster.submit(user, f"weft job -- {sys.executable} neighbour.py {pair}") for user, pair in names.items()]
    for job in jobs:
        assert cluster.await_end(job)["ExitCode"] == "7:0", cluster.output(job)
        refusals = ["wrong_secret"] * 3 + ["BAD_TOKEN"] * 4
        expected = {"lenders": list(NODES), "is_right": True, "regions": 1, "refusals": refusals}
        assert json.loads(cluster.output(job)) == expected
    assert cluster.leftovers() == []


def test_recipe_runs(cluster: Slurm) -> None:
    [script], [program] = (re.findall(rf"```{kind}\n(.*?)```", RECIPE, re.DOTALL) for kind in ("sh", "python"))
    (cluster.home / "job.sh").write_text(script)
    (cluster.home / "fill.py").write_text(program)
    job = cluster.command("sbatch", "--parsable", "--output=%j.out", "job.sh", user=NOBODY).strip()
    assert cluster.await_end(job)["ExitCode"] == "0:0", cluster.output(job)
    assert sorted(cluster.output(job).splitlines()) == [f"task {rank} wrote {rank + 1}.0" for rank in range(6)]


def test_lenders_keep_within_the_memory_of_the_job(cluster: Slurm) -> None:
    fill = "import weft; c = weft.connect(); print(c.capacity().lent_bytes >> 20); c.array('x', 1 << 30, 'u1')[:] = 1"
    fits = cluster.submit(NOBODY, f'weft job -- python -c "{fill}"')
    too_much = cluster.submit(NOBODY, "weft job --lend 2GiB -- true")
    assert cluster.await_end(fits)["ExitCode"] == "0:0", cluster.output(fits)
    assert 1024 <= int(cluster.output(fits)) <= 3 * 896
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
    assert (cluster.await_end(job)["ExitCode"], cluster.output(job)) == ("0:0", "ready\nsaved 6.0\n")
