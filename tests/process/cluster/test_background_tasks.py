"""An unexpected exception in any background task of a coordinator or a node is logged, and the task runs again."""

import json
import secrets
import signal
import socket
import time
from pathlib import Path

import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, PROGRAMS, content_of
from weft.agent.abandoned_regions import _LOOK_S
from weft.cli.demo.crew import Child, Crew
from weft.client.regions.holder_lock import HolderLock, forget

pytestmark = pytest.mark.process

SECRET = "a secret for tests"


def start(crew: Crew, module: str, *flags: str, **settings: str) -> Child:
    return crew.start(module, str(PROGRAMS / "failing_tasks.py"), module, *flags, environment=settings)


def fail_all_tasks(server: Child) -> set[str]:
    """Inject an exception into each task, wait until each has reported it, and return their names."""
    server.process.send_signal(signal.SIGUSR1)
    tasks = dict(json.loads(server.line_with("injected into", DEADLINE_S).partition("injected into")[2]))
    assert {name: work for name, work in tasks.items() if work != "keep_running"} == {}, "use `start_background`"

    def missing() -> list[str]:
        return [name for name in tasks if f"{name} failed, and restarts" not in "\n".join(server.lines)]

    wait_until(lambda: not missing(), describe_failure=lambda: "\n".join([f"not reported: {missing()}", *server.lines]))
    return set(tasks)


def test_servers_survive_an_exception_in_each_task(crew: Crew, tmp_path: Path) -> None:
    (tmp_path / "tokens").write_text("t" * 40)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nobody = f"http://127.0.0.1:{closed.getsockname()[1]}"
        coordinator = start(
            crew,
            "weft.coordinator",
            *("--port", "0", "--data-dir", str(crew.folder)),
            USE_MOCK_DA="true",
            WEFT_PEERS=nobody,
            LLORCH_API_TOKEN_FILE=str(tmp_path / "tokens"),
        )
        url = coordinator.line_with("listening on", DEADLINE_S).split()[-1]
        flags = ("--name", "a", "--lend", "64MiB", "--coordinator", url, "--objects", str(tmp_path / "objects"))
        node = start(crew, "weft.agent", *flags, "--drain-ms", "0", *crew.ports.flags(None))
        node.line_with("weft node a lending", DEADLINE_S)
        content = content_of(MIB)
        with weft.connect(url, secret=SECRET) as cluster:
            before = cluster.array("before", MIB, "u1")
            before[:] = bytearray(content)

            of_coordinator, of_node = fail_all_tasks(coordinator), fail_all_tasks(node)

            assert of_coordinator >= {"sweep", "follower primary", "monitor primary", "receipts", "snapshots"}
            assert of_node >= {"sending heartbeats", "reserving extents", "repairing objects", "watching free memory"}
            # This needs the follower, the heartbeats, reservations and fences.
            with cluster.region("after", size=4 * MIB).attach("exclusive") as memory:
                memory.write(0, content)
            assert before[:].tobytes() == content
    assert (coordinator.process.poll(), node.process.poll()) == (None, None)


def test_task_survives_an_exception_during_a_request(crew: Crew) -> None:
    coordinator = start(crew, "weft.coordinator", "--port", "0", "--data-dir", str(crew.folder), USE_MOCK_DA="true")
    url = coordinator.line_with("listening on", DEADLINE_S).split()[-1]
    flags = ("--name", "a", "--lend", "64MiB", "--coordinator", url, "--objects", str(crew.folder / "objects"))
    node = start(crew, "weft.agent", *flags, "--drain-ms", "0", *crew.ports.flags(None))
    node.line_with("weft node a lending", DEADLINE_S)
    coordinator.process.send_signal(signal.SIGSTOP)
    HolderLock(attachment_id := secrets.token_hex(16)).abandon()
    try:
        time.sleep(_LOOK_S + 0.5)  # The node now asks the stopped coordinator about that attachment.
        assert "watching for killed programs" in fail_all_tasks(node)
    finally:
        forget(attachment_id)
        coordinator.process.send_signal(signal.SIGCONT)
