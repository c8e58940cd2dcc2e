"""The `weft doctor` command: runs all checks, prints the findings, and exits with 1 when something required is
missing.
"""

import os
import resource
import socket
from contextlib import suppress
from pathlib import Path

import click
from rich.console import Console
from rich.markup import escape

from weft.cli.coordinators import probed_overview, write_trouble, writer_url
from weft.cli.doctor.chain import check_members
from weft.cli.doctor.devices import check_gpu, check_kvm, check_net_plugin, check_rdma
from weft.cli.doctor.finding import Finding, limited, missing, ok
from weft.cli.doctor.machine import (
    check_memory,
    check_page_size,
    check_processors,
    usable_processors,
)
from weft.cli.doctor.network import check_congestion, check_ports
from weft.cli.doctor.programs import check_guests, check_programs
from weft.cli.doctor.userfaultfd import check_userfaultfd
from weft.cli.options import coordinator_option, json_option
from weft.cli.output import console, print_json
from weft.cli.protection import describe_protection
from weft.client.cluster import connect
from weft.client.connection.command_timeout import TIMEOUT_S, timeout_for
from weft.dataplane import measure_memory, report_machine
from weft.model.constants import PORT_FIRST, PORT_LAST
from weft.model.errors import ClusterNotFound, WeftError
from weft.model.url_redaction import redact

_ROOT = Path("/")
_WRITES = "coordinator writes"
_MARKS = {"ok": "[green]ok     [/]", "limited": "[yellow]limited[/]", "missing": "[red]missing[/]"}


@click.command()
@coordinator_option
@json_option
def doctor(coordinator: str | None, as_json: bool) -> None:
    """Check this machine's support for Weft, and show how to fix what is missing."""
    findings = examine(coordinator)
    blocked = [finding.name for finding in findings if finding.blocks]
    if as_json:
        print_json({"ready": not blocked, "findings": findings})
    else:
        click.echo(f"works here: {', '.join(working_features(findings))}\n")
        show(console(), findings)
        click.echo(f"\n{conclusion(findings)}")
    raise SystemExit(1 if blocked else 0)


def working_features(findings: list[Finding]) -> list[str]:
    """The features that this machine supports. The first ones need no privilege and no kernel feature."""
    fine = [finding.name for finding in findings if finding.state == "ok"]
    features = ["arrays", "shared values", "caches", "objects", "transfers"]
    if any(name.startswith("ports ") for name in fine):
        features.append("lending")
    if "attach regions" in fine and "page size" in fine:
        features += ["mapped regions", "start_pager"]
    return features + [name for name in fine if name.startswith("weft ")]


def conclusion(findings: list[Finding]) -> str:
    """The last line. It says that the machine is ready only if nothing above it is missing."""
    if blocked := [finding.name for finding in findings if finding.blocks]:
        return f"not ready: {', '.join(blocked)}"
    absent = [finding.name for finding in findings if finding.state == "missing"]
    if not absent:
        return "this machine is ready for Weft"
    optional = ", ".join(name for name in absent if name not in ("coordinator", _WRITES))
    rest = f"; optional and missing: {optional}" if optional else ""
    if _WRITES in absent:
        return f"this machine supports regions, but its cluster cannot write (see above){rest}"
    if "coordinator" in absent:
        return f"this machine supports regions, but cannot use a coordinator (see above){rest}"
    return f"regions, caches and objects work on this machine{rest}"


def examine(coordinator: str | None) -> list[Finding]:
    """All findings, the most important first."""
    report, writer = report_machine(), check_coordinator(coordinator)
    is_reached = (writer.name, writer.state) != ("coordinator", "missing")
    return [
        *check_userfaultfd(report),
        check_page_size(resource.getpagesize()),
        check_memory(measure_memory()),
        check_processors(usable_processors()),
        check_ports(PORT_FIRST, PORT_LAST),
        check_congestion(_ROOT),
        writer,
        *(check_coordinators(coordinator) if is_reached else ()),
        *(check_members(coordinator) if is_reached else ()),
        *check_encryption(coordinator),
        *check_reachability(coordinator),
        *check_programs(),
        check_guests(),
        check_rdma(_ROOT),
        check_net_plugin(os.environ),
        check_kvm(_ROOT),
        check_gpu(_ROOT),
    ]


def check_coordinator(coordinator: str | None) -> Finding:
    """Check whether a coordinator answers at the configured address."""
    try:
        with connect(coordinator, timeout=timeout_for(coordinator)) as cluster:
            health = cluster.health()
            # The health needs no token, and everything else does.
            with suppress(ClusterNotFound):
                cluster.capacity()
            if health.role == "writer" and not health.trouble:
                with suppress(WeftError):
                    probed_overview(cluster)
                    health = cluster.health()
            url = redact(writer_url(cluster, health))
    except WeftError as error:
        return missing(
            "coordinator",
            str(error),
            meaning="regions cannot be created or attached from this machine",
            remedy="try another address with: weft doctor --coordinator URL",
        )
    if (trouble := write_trouble(health)) is not None:
        return missing(
            _WRITES,
            trouble,
            meaning="regions cannot be created or attached",
            remedy="check the journal's server or disk, and the coordinators' logs; `weft status` shows more",
        )
    return ok("coordinator", f"{url} responds ({health.status}, version {health.version})")


def check_coordinators(coordinator: str | None) -> list[Finding]:
    """The coordinators that are down, or that run on removed machines."""
    try:
        with connect(coordinator, timeout=TIMEOUT_S) as cluster:
            listed = cluster.ask(cluster.coordinator.overview()).coordinators or []
    except WeftError:
        return []
    return [
        limited(
            "coordinator",
            f"{one.address} " + ("runs on a removed machine" if one.is_removed else "is offline"),
            meaning="it can still control the cluster" if one.is_removed else "it cannot take over from the writer",
            remedy="stop Weft there, and run `weft secret rotate`" if one.is_removed else "run `weft up` there",
        )
        for one in listed
        if one.is_removed != (one.role == "offline")
    ]


def check_encryption(coordinator: str | None) -> list[Finding]:
    """Which links of the cluster are encrypted. Empty without a cluster."""
    try:
        with connect(coordinator, timeout=timeout_for(coordinator)) as cluster:
            protection = describe_protection(cluster.url, cluster.describe(), cluster.endpoints().endpoints)
    except WeftError:
        return []
    found = "; ".join([protection.summary.removeprefix("encryption: "), *protection.gaps])
    if protection.is_complete:
        return [ok("encryption", found)]
    return [
        Finding(name="encryption", state="limited", found=found, meaning="others on the network can read these links")
    ]


def check_reachability(coordinator: str | None) -> list[Finding]:
    """Nodes that cannot reach each other or cannot spill, those of this machine first. Empty without a coordinator."""
    try:
        with connect(coordinator, timeout=timeout_for(coordinator)) as cluster:
            members = cluster.describe().members
    except WeftError:
        return []
    here = socket.gethostname()
    return [
        Finding(name=f"node {member.node_id}", state="limited", found=member.trouble)
        for member in sorted(members, key=lambda member: member.hostname != here)
        if member.trouble
    ] + [
        Finding(
            name=f"node {member.node_id}",
            state="limited",
            found=f"cannot spill to disk: {member.spill_trouble}",
            meaning="a program that grows fast on its machine can get the node OOM-killed",
        )
        for member in members
        if member.spill_trouble
    ]


def show(out: Console, findings: list[Finding]) -> None:
    """Print the findings, those without a problem first: one line each, and more for what follows from it."""
    width = max(len(finding.name) for finding in findings)
    for finding in sorted(findings, key=lambda finding: list(_MARKS).index(finding.state)):
        out.print(
            f"{_MARKS[finding.state]}  {finding.name:<{width}}  {escape(finding.found)}",
            highlight=False,
            markup=True,
            soft_wrap=True,
        )
        for text in (finding.meaning, finding.remedy):
            if text:
                out.print(f"         {'':<{width}}  {text}", highlight=False, soft_wrap=True, style="dim")
