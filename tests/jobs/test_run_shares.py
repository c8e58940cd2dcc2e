"""How jobs divide the memory of their cgroup."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from weft.dataplane.cgroups import find_limiting_cgroups
from weft.jobs.claim_board import Claim, ClaimBoard
from weft.jobs.sizes import Sizes
from weft.jobs.supervision import sharing
from weft.jobs.supervision.shares import is_release_due, plan_limit, plan_shares

MIB = 1 << 20


def claim(wanted: int, claimed: int = 0, *, is_flexible: bool = True) -> Claim:
    return Claim(0, wanted * MIB, claimed * MIB, is_flexible)


@pytest.mark.parametrize(
    ("claims", "shares"),
    [
        ([claim(900)] * 3, [300, 300, 300]),
        ([claim(900), claim(100), claim(900)], [400, 100, 400]),
        ([claim(100), claim(200)], [400, 500]),
        ([claim(900), claim(700, 700, is_flexible=False), claim(900)], [100, 700, 100]),
    ],
)
def test_shares_are_max_min_fair(claims: list[Claim], shares: list[int]) -> None:
    assert [share // MIB for share in plan_shares(900 * MIB, claims)] == shares


@pytest.mark.parametrize(("claimed", "limit", "is_due"), [(800, 100, True), (600, 200, True), (400, 400, False)])
def test_new_job_gets_its_share_as_it_is_released(claimed: int, limit: int, is_due: bool) -> None:
    arguments = (800 * MIB, claim(800), [claim(800, claimed)])
    assert (plan_limit(*arguments) // MIB, is_release_due(*arguments)) == (limit, is_due)


def test_board_shows_the_current_claims_of_the_others(tmp_path: Path) -> None:
    with closing(ClaimBoard(tmp_path)) as own:
        own.post(claim(1))
        with ExitStack() as stack:
            others = [stack.enter_context(closing(ClaimBoard(tmp_path))) for _ in range(5)]
            for size in (500, 1 << 24, 0):
                claims = [claim(size + number, size, is_flexible=size > 0) for number in range(5)]
                for board, one in zip(others, claims, strict=True):
                    board.post(one)
                assert sorted(own.read_others()) == claims
        assert own.read_others() == []


def test_jobs_in_sibling_cgroups_share_their_parent_and_a_survivor_gets_it_back(tmp_path: Path, monkeypatch) -> None:
    for name, content in {
        "proc/self/cgroup": "0::/job/step",
        "sys/fs/cgroup/job/step/memory.max": "max",
        "sys/fs/cgroup/job/memory.high": 504 * MIB,
        "sys/fs/cgroup/job/memory.current": 100 * MIB,
        "sys/fs/cgroup/job/memory.stat": f"anon 0\ninactive_file {100 * MIB}",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    monkeypatch.setattr(sharing, "find_limiting_cgroups", lambda: find_limiting_cgroups(tmp_path))
    monkeypatch.setattr(sharing, "_YOUNG_S", 1e9)
    sizes = Sizes(local_bytes=400 * MIB, remote_bytes=0, replicas=1, is_default=True, may_grow=True)
    with closing(sharing.Sharing(sizes)) as first, closing(sharing.Sharing(sizes)) as second:
        first.join()
        assert first.limit_bytes == 400 * MIB
        monkeypatch.setattr(sharing.time, "sleep", lambda _: first.update(0, 0))
        second.join()
        for job in (first, second):
            job.update(0, 0)
        assert (first.limit_bytes, second.limit_bytes) == (200 * MIB, 200 * MIB)
        first.close()
        second.update(0, 0)
        assert (second.limit_bytes, second.is_alone) == (400 * MIB, True)
