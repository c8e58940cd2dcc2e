"""How `weft job` reads a Slurm allocation, and what its lenders' step inherits. Real Slurm: test_slurm.py."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.waiting import DEADLINE_S
from weft.jobs.slurm.allocation import Component, expand_hosts, read_components
from weft.jobs.slurm.lender_step import step_command, step_environment
from weft.runtime.command_failed import CommandFailed

JOB = {"SLURM_JOB_ID": "7", "SLURM_JOB_NUM_NODES": "3", "SLURM_JOB_NODELIST": "n[1-3]", "PATH": "/nowhere"}
# `env_vars` in src/srun/opt.c of Slurm 26.05, and the variables that srun reads elsewhere
SHAPING = """
    BCAST BCAST_EXCLUDE COMPRESS CONSOLIDATE_SEGMENTS CONSTRAINT CORE_SPEC CPUS_PER_TASK CPU_BIND CPU_FREQ_REQ
    CPUS_PER_GPU DEBUG DEPENDENCY DISTRIBUTION EXACT EXCLUSIVE EXPORT_ENV EXTERNAL_LAUNCHER GPUS GPU_BIND GPU_FREQ
    GPUS_PER_NODE GPUS_PER_SOCKET GPUS_PER_TASK GRES GRES_FLAGS HINT KILL_BAD_EXIT LABELIO MEM_BIND MEM_PER_CPU
    MEM_PER_GPU MEM_PER_NODE MPI_TYPE NCORES_PER_SOCKET NPROCS NTASKS NSOCKETS_PER_NODE NTASKS_PER_CORE
    NTASKS_PER_NODE NTASKS_PER_GPU NTASKS_PER_TRES OPEN_MODE OVERCOMMIT RESV_PORTS SEND_LIBS SIGNAL SPREAD_JOB
    SPREAD_SEGMENTS SRUN_MULTI STDERRMODE STDINMODE STDOUTMODE THREAD_SPEC THREADS_PER_CORE TIMELIMIT TRES_BIND
    TRES_PER_TASK UNBUFFEREDIO USE_MIN_NODES WAIT STEP_GRES HOSTFILE ARBITRARY_NODELIST DIST_PLANESIZE
"""
OF_SITE = "CONF CONF_SERVER JOB_ID JOB_NODELIST HET_SIZE JOB_ID_HET_GROUP_1 CLUSTERS NETWORK TASK_PROLOG SPANK_X"
START_COORDINATOR = """
import contextlib, os
from weft.jobs.slurm.cluster import _private_environment, _start_coordinator
with contextlib.ExitStack() as services:
    _start_coordinator(services, _private_environment(os.environ) | {"WEFT_SECRET": "7b" * 32})
"""


def test_step_inherits_nothing_that_shapes_tasks() -> None:
    shaping = [f"SLURM_{name}" for name in SHAPING.split()]
    shaping += [f"SRUN_{name}" for name in ("CPUS_PER_TASK", "EXPORT_ENV", "ERROR", "INPUT", "OUTPUT", "SEGMENT_SIZE")]
    shaping += [f"{name}_HET_GROUP_1" for name in shaping]
    kept = dict.fromkeys(["PATH", "WEFT_SECRET", "SRUN_CONTAINER", *(f"SLURM_{name}" for name in OF_SITE.split())], "x")
    env = dict.fromkeys([*shaping, "SLURM_OOM_KILL_STEP"], "1") | kept
    assert step_environment(env) == kept | {"SLURM_OOM_KILL_STEP": "0"}


def test_host_lists_are_expanded() -> None:
    names = ["ada", "r1n09", "r1n10", "r1n12", "r2n09", "r2n10", "r2n12", "n9-ib", "n10-ib"]
    assert list(expand_hosts("ada,r[1-2]n[09-10,12],n[9-10]-ib")) == names


@pytest.mark.parametrize(
    ("request_", "hosts_by_mib"),
    [
        ({"SLURM_MEM_PER_NODE": "1024"}, {1024: "n[1-3]"}),
        ({"SLURM_MEM_PER_CPU": "500", "SLURM_JOB_CPUS_PER_NODE": "4(x2),1"}, {2000: "n1,n2", 500: "n3"}),
        ({"SLURM_MEM_PER_NODE": "0"}, {}),
    ],
)
def test_memory_follows_the_request_without_scontrol(request_: dict[str, str], hosts_by_mib: dict[int, str]) -> None:
    assert read_components(JOB | request_) == [Component(None, 3, hosts_by_mib)]


def test_each_component_gets_its_own_step_and_memory(tmp_path: Path) -> None:
    shown = (
        "JobId=7 HetJobId=7 HetJobOffset=0\n   ReqNodeList=(null)\n     Nodes=ada CPU_IDs=0 Mem=1024 GRES=\n\n"
        "JobId=8 HetJobId=7 HetJobOffset=1\n     Nodes=bob CPU_IDs=0-1,3 Mem=3000 GRES=gpu:2(IDX:0-1)\n"
        "     Nodes=n[1-2] CPU_IDs=0 Mem=3000 GRES=\n"
    )
    (tmp_path / "scontrol").write_text(f"#!/bin/sh\necho '{shown}'\n")
    (tmp_path / "scontrol").chmod(0o755)
    env = JOB | {"PATH": str(tmp_path), "SLURM_HET_SIZE": "2", "SLURM_JOB_NUM_NODES_HET_GROUP_0": "1"}
    components = read_components(env | {"SLURM_JOB_ID_HET_GROUP_1": "8", "SLURM_JOB_NUM_NODES_HET_GROUP_1": "3"})
    assert components == [Component(0, 1, {1024: "ada"}), Component(1, 3, {3000: "bob,n[1-2]"})]
    assert {"--het-group=1", "--nodes=3", "--mem=0"} <= set(step_command(components[1]))


@pytest.mark.parametrize("task", [{"SLURM_PROCID": "0"}, {"SLURM_PROCID": "1", "SLURM_PTY_PORT": "1"}])
def test_step_of_several_tasks_is_refused(task: dict[str, str]) -> None:
    with pytest.raises(CommandFailed, match="every task would start its own cluster"):
        read_components(JOB | task | {"SLURM_STEP_NUM_TASKS": "2"})


@pytest.mark.parametrize("hosts", ["n[1-99999999999]", "a[1-999]b[1-999]", "n[x]", "n[1-"])
def test_absurd_host_list_is_refused(hosts: str) -> None:
    with pytest.raises(CommandFailed, match="is not a Slurm list of at most 200,000 nodes"):
        list(expand_hosts(hosts))


@pytest.mark.process
def test_coordinator_leaves_the_temporary_folder_as_it_was(tmp_path: Path) -> None:
    """The users of a node share that folder. Another user's job could not replace a file that stays there."""
    tmp_path.chmod(0o1777)
    own = tmp_path / "results.sqlite"
    own.touch()
    own.chmod(0o644)
    env = os.environ | {"TMPDIR": str(tmp_path)}
    subprocess.run([sys.executable, "-c", START_COORDINATOR], env=env, timeout=DEADLINE_S, check=True)
    assert {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {own.name: 0o644}
