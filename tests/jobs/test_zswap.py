"""How much of `--local` zswap may use under `weft run --swap`."""

from pathlib import Path

import pytest

from weft.jobs.swap.zswap import zswap_limit_bytes


@pytest.mark.parametrize(
    ("enabled", "percent", "command_line", "limit_bytes"),
    [
        ("Y", 20, "quiet cgroup.memory=nosocket", 200),
        ("Y", 90, "", 500),
        ("N", 20, "", 0),
        (None, 20, "", 0),
        ("Y", 20, "cgroup.memory=nosocket,nokmem quiet", 0),
    ],
)
def test_zswap_gets_its_share_only_if_it_is_enabled_and_charged(
    tmp_path: Path, enabled: str | None, percent: int, command_line: str, limit_bytes: int
) -> None:
    (tmp_path / "proc").mkdir()
    (tmp_path / "proc/cmdline").write_text(f"{command_line}\n")
    if enabled is not None:
        parameters = tmp_path / "sys/module/zswap/parameters"
        parameters.mkdir(parents=True)
        (parameters / "enabled").write_text(f"{enabled}\n")
        (parameters / "max_pool_percent").write_text(f"{percent}\n")
    assert zswap_limit_bytes(1000, tmp_path) == limit_bytes
