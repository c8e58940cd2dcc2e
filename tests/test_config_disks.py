"""A directory below a mount point whose disk is missing is not taken for a first start."""

from pathlib import Path

import pytest

from weft import config
from weft.config.unmounted_disk import check_disk, ends_with_container
from weft.model.errors import Misconfigured


@pytest.fixture
def tables(tmp_path: Path) -> tuple[Path, Path]:
    """An fstab with a disk at tmp_path/my disk, and a list of mounted file systems without it."""
    table, mounted = tmp_path / "fstab", tmp_path / "mountinfo"
    point = str(tmp_path / "my disk").replace(" ", "\\040")
    table.write_text(
        f"# comment\nUUID=1 / ext4 defaults 0 1\n/dev/sdb1 {point} ext4 defaults 0 2\nx none swap sw 0 0\n"
    )
    mounted.write_text("22 1 8:1 / / rw - ext4 /dev/sda1 rw\n")
    return table, mounted


def test_directory_on_missing_disk_is_refused(tmp_path: Path, tables: tuple[Path, Path]) -> None:
    table, mounted = tables
    with pytest.raises(Misconfigured, match="my disk is not mounted"):
        check_disk(tmp_path / "my disk" / "weft", table=table, mounted=mounted)


def test_directory_on_mounted_disk_is_accepted(tmp_path: Path, tables: tuple[Path, Path]) -> None:
    table, mounted = tables
    point = str(tmp_path / "my disk").replace(" ", "\\040")
    mounted.write_text(f"23 22 8:17 / {point} rw - ext4 /dev/sdb1 rw\n")
    check_disk(tmp_path / "my disk" / "weft", table=table, mounted=mounted)


def test_directory_with_files_is_accepted(tmp_path: Path, tables: tuple[Path, Path]) -> None:
    table, mounted = tables
    (tmp_path / "my disk" / "weft").mkdir(parents=True)
    (tmp_path / "my disk" / "weft" / "secret").touch()
    check_disk(tmp_path / "my disk" / "weft", table=table, mounted=mounted)


@pytest.mark.parametrize(("file", "remedy"), [("journal.sqlite", "run `weft up` again"), ("objects", "`weft join`")])
def test_empty_settings_say_how_to_return(tmp_path: Path, file: str, remedy: str) -> None:
    (tmp_path / "machine.json").touch()
    (tmp_path / file).touch()
    with pytest.raises(Misconfigured, match=remedy):
        config.read_machine(tmp_path)


def test_settings_may_have_a_byte_order_mark(tmp_path: Path) -> None:
    (tmp_path / "machine.json").write_text('{"port": 9}', "utf-8-sig")
    assert config.read_machine(tmp_path) == config.MachineSettings(port=9)


@pytest.mark.parametrize(("folder", "ends"), [("/root/.local/share/weft", True), ("/var/lib/weft/data", False)])
def test_volume_outlives_its_container(tmp_path: Path, folder: str, ends: bool) -> None:
    mounted = tmp_path / "mountinfo"
    mounted.write_text(
        "100 99 0:50 / / rw,relatime master:1 - overlay overlay rw\n"
        "101 100 8:1 /volumes/weft /var/lib/weft rw,relatime - ext4 /dev/sda1 rw\n"
    )
    assert ends_with_container(Path(folder), mounted=mounted) is ends
