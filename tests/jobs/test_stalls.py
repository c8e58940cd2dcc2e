"""When `weft run` says that a program is stalled on memory, and what it advises."""

from weft.jobs.diagnostics.stalls import WINDOW_S, Stalls, describe_stalls

MIB = 1 << 20


def test_stalls_are_judged_over_a_whole_window() -> None:
    stalls = Stalls(100.0)
    assert stalls.note(9.0, 100.0 + WINDOW_S / 2) == 0.0
    assert stalls.note(0.6 * WINDOW_S, 100.0 + WINDOW_S) == 0.6
    assert stalls.note(0.7 * WINDOW_S, 100.0 + 2 * WINDOW_S) < 0.11
    assert stalls.whole(100.0 + 2 * WINDOW_S) == (2 * WINDOW_S, 0.35)


def test_advice_has_headroom_above_the_peak() -> None:
    assert describe_stalls("sort", 0.7, "the last 30 s", 400 * MIB, 1000 * MIB) == (
        "sort was stalled on memory for 70% of the last 30 s. The job's peak was 400.0 MiB, and `--local 500MiB` "
        "would keep all of it local"
    )
    assert describe_stalls("sort", 0.7, "its 2 s", 40 * MIB, 30 * MIB).endswith(
        "but this machine or cgroup has 30.0 MiB free"
    )


def test_advice_for_a_running_job_covers_only_its_peak_so_far() -> None:
    assert describe_stalls("sort", 0.7, "the last 30 s", 400 * MIB, 1000 * MIB, may_grow=True).endswith(
        "The job's peak so far is 400.0 MiB, and `--local 500MiB` would keep that much local"
    )
