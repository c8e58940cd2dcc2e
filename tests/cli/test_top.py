"""`weft top` and `weft status` fit a terminal of 80 columns and 24 lines."""

import io
import shlex
import time

import pytest
from msgspec import structs
from rich.console import Console, RenderableType

from weft.api.cluster import ClusterInfo, MemberBody
from weft.api.endpoints import EndpointInfo
from weft.api.overview import (
    ClusterOverview,
    JobOverview,
    LogLine,
    NodeOverview,
    OverviewPart,
    ReceiptsOverview,
    RegionOverview,
)
from weft.api.receipts import CommitteeInfo, CommitteeMemberInfo
from weft.api.regions import RegionList
from weft.cli.state_words import given_back
from weft.cli.status import Status, _node_table
from weft.cli.top import draw
from weft.jobs.supervision.job_use import command_line

GIB = 1 << 30


def printed(shown: RenderableType) -> list[str]:
    """Return the lines on a terminal with 80 columns."""
    out = io.StringIO()
    Console(file=out, width=80, highlight=False).print(shown)
    return out.getvalue().splitlines()


def overview(count: int) -> OverviewPart:
    cluster = ClusterOverview(
        name="[red]lab[/red]",
        version="1",
        position=7,
        nodes=count,
        nodes_online=count - 1,
        regions=count,
        objects=2,
        objects_short=1,
        lent_bytes=count * GIB,
        held_bytes=GIB,
        faults_per_s=1234.5,
        fault_us_mean=50.0,
        transfers_per_s=9.0,
        bytes_per_s=GIB,
    )
    nodes = [
        NodeOverview(id=f"machine-{number}", status="online", address="", lent_bytes=GIB, held_bytes=GIB // 2)
        for number in range(count)
    ]
    regions = [
        RegionOverview(
            name=f"region-{number}",
            state="ready",
            condition="healthy",
            sealed=True,
            size_bytes=GIB,
            lenders=2,
            replicas=1,
            extents_lost=0,
            extents_copied=0,
            error=None,
            holders=["read by a program with a long name", "and 7 more"],
            faults_per_s=3.0,
            local_bytes=0,
        )
        for number in range(count)
    ]
    log = [LogLine(position=number, at_ms=0, kind="node registered", about="x" * 64) for number in range(50)]
    members = [
        CommitteeMemberInfo(
            number=number,
            public_key=f"{number}",
            address=f"http://coordinator-{number}:8080",
            state="failed" if number == 2 else "connected",
            last_seen_ms=None,
            fault="it sent a bad share" if number == 3 else None,
        )
        for number in range(1, 5)
    ]
    committee = CommitteeInfo(log_id="", epoch=1, threshold=3, group_key="", members=members)
    receipts = ReceiptsOverview(committee=committee, requested=12, signed=9, newest=[])
    return OverviewPart(cluster=cluster, nodes=nodes, busy=[], regions=regions, log=log, receipts=receipts)


def test_top_fits_terminal() -> None:
    lines = printed(draw(overview(100), lines=24))
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 80
    assert lines[0].startswith("[red]lab[/red]: 99 of 100 machines online"), "a name was interpreted as markup"
    assert lines[2].startswith("9 of 12 receipts signed, faulty: http://coordinator-3:8080, no response from ht…")
    assert {"machine-0", "region-0"} <= {part for line in lines for part in line.split()}


def test_top_shows_troubles_of_nodes_that_are_not_first() -> None:
    shown = overview(5)
    assert shown.nodes is not None
    nodes = [*shown.nodes[:4], structs.replace(shown.nodes[4], trouble="machine-0 cannot reach machine-4")]
    assert "machine-0 cannot reach machine-4" in printed(draw(structs.replace(shown, nodes=nodes), lines=24))


def test_top_shows_memory_given_back() -> None:
    shown = overview(2)
    assert shown.nodes is not None
    nodes = [structs.replace(node, given_back_bytes=999 * GIB) for node in shown.nodes]
    nodes[1] = structs.replace(nodes[1], lent_bytes=0)
    lines = printed(draw(structs.replace(shown, nodes=nodes), lines=24))
    [lending, busy] = [line for line in lines if "reclaimed 999.0 GiB" in line]
    assert "512.0 MiB of 1.0 GiB" in lending
    assert "lends nothing" in busy
    nodes[0] = structs.replace(nodes[0], lend_bytes_max=4 * GIB)
    assert "machine-0 lends 1.0 GiB (limit 4.0 GiB)" in printed(draw(structs.replace(shown, nodes=nodes), lines=24))


def cluster_of(*members: MemberBody) -> ClusterInfo:
    return ClusterInfo(
        name="c",
        nodes=len(members),
        active_nodes=len(members),
        total_memory_mb=1,
        total_vcpus=1,
        vm_running=False,
        created_at="",
        cluster_id="",
        position=1,
        members=list(members),
    )


def test_status_says_which_machine_needs_its_memory() -> None:
    member = MemberBody(
        node_id="desk",
        hostname="",
        ip_address="",
        cpu_count=1,
        memory_mb=1,
        status="active",
        lend_bytes=0,
        free_bytes=0,
        incarnation=None,
        last_beat_ms_ago=None,
    )
    busy = structs.replace(member, lend_bytes_max=2 * GIB, given_back_bytes=GIB)
    # A node of an earlier version says neither.
    cluster = cluster_of(member, busy)
    assert given_back(cluster) == ["desk lends nothing (limit 2.0 GiB), reclaimed 1.0 GiB"]
    at_ms = round(time.mktime((2025, 3, 4, 9, 30, 0, 0, 0, -1))) * 1_000
    laptop = structs.replace(busy, lend_bytes=GIB // 2, lends_since_ms=at_ms, spilled_bytes=GIB, on_battery=True)
    assert given_back(cluster_of(laptop)) == [
        (
            "desk lends 512.0 MiB since 2025-03-04 09:30 (limit 2.0 GiB), reclaimed 1.0 GiB, "
            "spilled 1.0 GiB to disk, runs on battery"
        )
    ]


def test_status_shows_node_in_one_line() -> None:
    member = MemberBody(
        node_id="gpu-node-17",
        hostname="",
        ip_address="",
        cpu_count=1,
        memory_mb=1,
        status="active",
        lend_bytes=999 * GIB,
        free_bytes=999 * GIB,
        incarnation="0123456789abcdef",
        last_beat_ms_ago=2_900,
    )
    cluster = cluster_of(member)
    endpoint = EndpointInfo(
        transport_type="tcp",
        tcp_addr="192.168.100.100",
        tcp_port=50051,
        rdma_qpn=None,
        rdma_lid=None,
        rdma_gid=None,
        rdma_psn=None,
        version=1,
    )
    regions = RegionList(regions=[], lent_bytes=0, free_bytes=0)
    status = Status(cluster=cluster, endpoints={"gpu-node-17": endpoint}, regions=regions, items=[], risks=[])
    lines = printed(_node_table(status))
    assert len(lines) == 5, "not two frames, a heading, a line and the node"
    assert max(map(len, lines)) <= 80


def test_top_names_running_guests() -> None:
    shown = overview(100)
    assert shown.regions is not None
    holders = {"guest/web": ["ada:7"], "guest/saved": []}
    guests = [structs.replace(shown.regions[0], name=name, holders=held) for name, held in holders.items()]
    lines = printed(draw(structs.replace(shown, regions=[*guests, *shown.regions]), lines=24))
    assert "1 VM: web on ada:7" in lines
    assert len(lines) <= 24


def test_top_shows_the_coordinators_judgement() -> None:
    shown = overview(1)
    assert shown.regions is not None
    [region] = shown.regions
    for state in ("unreachable", "degraded", "unknown", "healthy"):
        changed = structs.replace(region, condition=state)
        lines = printed(draw(structs.replace(shown, regions=[changed]), lines=24))
        assert any(line.startswith(f"region-0  {state}") for line in lines)


def test_top_does_not_mention_an_offer_near_its_limit():
    shown = overview(1)
    usual = structs.replace(shown.nodes[0], lend_bytes_max=GIB * 5 // 4, lends_since_ms=1)
    assert printed(draw(structs.replace(shown, nodes=[usual]), lines=24)) == printed(draw(shown, lines=24))


def test_job_replaces_its_healthy_regions_and_fits_the_terminal():
    shown = overview(100)
    sizes = dict.fromkeys(("budget_bytes", "local_bytes", "compressed_bytes", "remote_bytes"), 1023 << 20)
    jobs = [JobOverview(name=f"run/{n}", command="sort " * 40, holder="ada:7", stalled=1.0, **sizes) for n in range(9)]
    own = [structs.replace(shown.regions[0], name=f"run/0/{n}", holders=[]) for n in range(3)]
    own[2] = structs.replace(own[2], state="damaged", condition="lost")
    lines = printed(draw(structs.replace(shown, jobs=jobs, regions=[*own, *shown.regions]), lines=24))
    assert len(lines) <= 24
    row = next(line for line in lines if line.startswith("sort sort"))
    assert row.split("…")[1].split() == [*["1023.0", "MiB"] * 4, "100%"]
    assert [line.split()[0] for line in lines if line.startswith("run/")] == ["run/0/2"]


def test_wide_terminal_shows_the_disk_and_the_fetches_of_a_job():
    job = JobOverview(name="run/0", command="sort", holder="ada:7", disk_bytes=3 << 20, fetches_per_page=2.5)
    out = io.StringIO()
    Console(file=out, width=120).print(draw(structs.replace(overview(1), jobs=[job]), lines=24, columns=120))
    [row] = [line for line in out.getvalue().splitlines() if line.startswith("sort")]
    assert row.split()[-4:] == ["3.0", "MiB", "2.5", "0%"]


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("redis-server --requirepass hunter2 --port 1", "redis-server"),
        ("/usr/bin/python3 -u ./job.py -pMARKER -u me:MARKER job.py", "python3 job.py"),
        ("python -m package.train --key MARKER", "python -m package.train"),
        ("mysql -m MARKER job.py", "mysql"),
        ("env HF_TOKEN=hunter2 go", "env"),
        ("psql postgres://me:hunter@2@db/sales", "psql"),
        ("sh -c 'a --api-key hunter2'", "sh"),
        (f"echo {'x' * 5000}", "echo"),
    ],
    ids=lambda text: text[:20],
)
def test_command_line_has_only_the_program_and_its_script(command, shown, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.py").touch()
    assert command_line(shlex.split(command)) == shown


def test_command_line_is_printable_and_bounded():
    assert command_line(["/bin/a\n\x1b[2J\udcff"]) == "'a  [2J '"
    assert command_line(["x" * 200]) == "x" * 200
    assert command_line(["x" * 201]) == "x" * 199 + "…"
