"""Runs a command in library mode, with a script instead of the pager and with fake regions: SCENARIO COMMAND..."""

import json
import os
import signal
import socket
import sys
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock, patch

from weft.jobs import program
from weft.jobs.disk import Disk
from weft.jobs.sizes import Sizes
from weft.jobs.supervision.supervisor import Supervisor

MIB = 1 << 20


def fake_region(_cluster: object, _name: str, size_bytes: int, say: Callable, **_: object) -> Mock:
    def start(number: int) -> None:
        region.end = lambda: os.write(1, b"freed %d\n" % number)
        say("region", {"number": number})

    region = Mock(size_bytes=size_bytes, start=start)
    return region


def serve_job(_listener: int, descriptor: int, *_: object) -> None:
    """Play the scenario, print each answer, and then stop the job."""
    control = socket.socket(fileno=os.dup(descriptor))
    control.recv(MIB)  # The watchdog's socket.

    def send(name: str, /, **fields: Any) -> None:
        control.send(json.dumps({name: fields}).encode())

    def ask(name: str, **fields: Any) -> None:
        send(name, **fields)
        os.write(1, control.recv(MIB) + b"\n")

    match sys.argv[1]:
        case "failure":
            raise OSError("no descriptors")
        case "regions":
            for _attempt in range(3):
                ask("region", size_bytes=32 * MIB)
            send("release_region", number=1)
            ask("region", size_bytes=32 * MIB)
            send("region_state", number=1)
        case "paging":
            ask("use", is_paging=True, unpaged_bytes=48 * MIB, away_bytes=MIB)
            send("exceeded", cause="no_remote", detail="all {are} full")
        case "unconnected":
            ask("use")
        case "killed":
            send("use", is_paging=True)
            ask("region", size_bytes=32 * MIB)
            os.kill(os.getpid(), signal.SIGKILL)
    os.kill(os.getpid(), signal.SIGTERM)
    while control.recv(MIB):
        pass
    for name, pages in (("small", 1), ("large", 9), ("idle", 0)):
        send("process_ended", name=name, evicted_pages=pages)
    send("use", is_paging=True, evicted_pages=10)


if __name__ == "__main__":
    sizes = Sizes(local_bytes=64 * MIB, remote_bytes=64 * MIB, replicas=1)
    with (
        patch("weft.jobs.supervision.pager_channel.serve_job", serve_job),
        patch("weft.jobs.supervision.job_cluster.connect"),
        patch("weft.jobs.supervision.lender_regions.RemoteRegion", fake_region),
        Supervisor(
            "http://coordinator.invalid", "run/test", sys.argv[2:], sizes, Disk(), is_verbose=True
        ) as supervisor,
    ):
        status = program.run(sys.argv[2:], lambda: None, supervisor.start).status
    sys.exit(status)
