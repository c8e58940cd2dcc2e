"""A job that starts before it has asked its cluster."""

import socket
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from weft.dataplane import MachineMemory
from weft.jobs import sizes
from weft.jobs.pool_survey import Survey
from weft.jobs.quick_plan import plan_quickly
from weft.jobs.supervision import budget_keeper, cluster_link
from weft.jobs.supervision.budget_keeper import BudgetKeeper
from weft.jobs.supervision.cluster_link import ClusterLink
from weft.jobs.supervision.temporary_regions import TemporaryRegions
from weft.jobs.supervision.use import Use

MIB = 1 << 20
DEADLINE_S = 30


class SlowSurvey:
    """A link whose coordinator has been asked, and answers when the test does."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._answers, self._was_asked = SimpleQueue[Survey](), threading.Event()
        monkeypatch.setattr(cluster_link, "_DELAY_S", 0)
        monkeypatch.setattr(cluster_link, "_UNANSWERED_S", 0)
        monkeypatch.setattr("weft.jobs.supervision.job_cluster.JobCluster", lambda *_: Mock(survey=self._survey))
        self.link = ClusterLink("http://coordinator.invalid", Mock(sizes=sizes.plan_sizes_for_unknown_pool("16MiB")))
        self._thread = threading.Thread(target=self.link.watch, args=[threading.Event()], daemon=True)
        self._thread.start()
        assert self._was_asked.wait(DEADLINE_S)

    def answer(self, survey: Survey) -> None:
        self._answers.put(survey)
        self._thread.join(DEADLINE_S)

    def _survey(self) -> Survey:
        self._was_asked.set()
        return self._answers.get(timeout=DEADLINE_S)


def test_memory_is_reserved_for_the_client_until_the_cluster_has_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    slow = SlowSurvey(monkeypatch)
    assert slow.link.reserved_bytes == sizes.CLIENT_BYTES

    slow.answer(Survey(64 * MIB, None))

    assert (slow.link.reserved_bytes, slow.link.remote_bytes) == (0, 64 * MIB)
    assert slow.link.needs_finalization


def test_exit_reports_a_silent_coordinator_once_and_does_not_wait(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    slow = SlowSurvey(monkeypatch)

    slow.link.close()
    assert not slow.link.needs_finalization
    slow.answer(Survey(0, "too late"))

    [warning] = capsys.readouterr().err.splitlines()
    assert "the coordinator has not answered" in warning
    assert "`weft status`" in warning
    assert "uses the local disk" not in warning


@pytest.mark.parametrize("is_surveyed_first", [False, True])
@pytest.mark.parametrize(
    ("failure", "remedy"),
    [
        (ImportError("no module named 'weft.client'"), "start the job again"),
        (MemoryError(), "out of memory; "),
        (RuntimeError("can't start new thread"), "pids.max"),
        (RuntimeError("unforeseen"), "start the job again"),
    ],
)
def test_job_whose_client_cannot_be_loaded_warns_once_and_uses_its_disk(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    failure: Exception,
    remedy: str,
    is_surveyed_first: bool,
) -> None:
    finder = Mock(**{"find_spec.side_effect": failure})
    job, send = Mock(sizes=sizes.plan_sizes_for_unknown_pool("16MiB")), Mock()
    link = ClusterLink("http://coordinator.invalid", job)
    regions = TemporaryRegions(link, Mock(), send)
    regions.request(MIB)
    regions.request(MIB)
    regions.stop()
    steps = [regions.serve, lambda: link.watch(threading.Event())]

    with monkeypatch.context() as patch:
        patch.setattr(cluster_link, "_DELAY_S", 0)
        patch.delitem(sys.modules, "weft.jobs.supervision.job_cluster", raising=False)
        patch.setattr(sys, "meta_path", [finder])
        for step in reversed(steps) if is_surveyed_first else steps:
            step()
    link.close()

    assert [call.args[0] for call in send.call_args_list] == ["disk_region"] * 2
    job.send.assert_called_once_with("pool", {"free_bytes": 0})
    finder.find_spec.assert_called_once()
    [warning] = capsys.readouterr().err.splitlines()
    assert str(failure) in warning
    assert remedy in warning


def test_budget_leaves_the_reserve_free(monkeypatch: pytest.MonkeyPatch) -> None:
    memory = MachineMemory(total_bytes=256 * MIB, available_bytes=40 * MIB)
    monkeypatch.setattr(budget_keeper, "measure_memory", lambda: memory)

    def budget_bytes(reserved_bytes: int) -> int:
        send, planned = Mock(), sizes.Sizes(local_bytes=200 * MIB, remote_bytes=0, replicas=1)
        BudgetKeeper(planned, Use, send, lambda: reserved_bytes).note(Use(is_paging=True, here_bytes=150 * MIB))
        return int(send.call_args.args[1]["most_bytes"])

    assert budget_bytes(0) - budget_bytes(16 * MIB) == 16 * MIB


@pytest.fixture
def default_address(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[socket.socket]:
    """A bound socket in the place of the default address, which no setting names."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        monkeypatch.setattr("os.environ", {"WEFT_DATA_DIR": str(tmp_path)})
        monkeypatch.setattr("weft.config.client.COORDINATOR_PORT", bound.getsockname()[1])
        yield bound


@pytest.mark.usefixtures("default_address")
def test_job_is_alone_if_nothing_listens_at_the_default_address() -> None:
    assert plan_quickly(None, "16MiB") == (None, sizes.plan_sizes_alone("16MiB"))


def test_server_at_the_default_address_is_asked_first(default_address: socket.socket) -> None:
    default_address.listen()

    assert plan_quickly(None, "16MiB") is None
