"""`weft doctor` says whether `weft run`, `weft mount` and `weft guest` work, and what to do if not."""

import pytest

from weft.cli.doctor import programs


def test_obstacle_comes_with_its_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(programs, "find_swap_obstacle", lambda: "`mkswap` is not installed; it is in util-linux")
    monkeypatch.setattr(programs, "find_mount_obstacle", lambda: None)
    _, swap, mount = programs.check_programs()
    assert (swap.state, swap.found, swap.remedy) == ("missing", "`mkswap` is not installed", "it is in util-linux")
    assert (mount.state, swap.blocks) == ("ok", False)


def test_guests_need_qemu(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda _program: None)
    for check in ("find_guest_paging_obstacle", "find_guest_kernel_obstacle"):
        monkeypatch.setattr(f"weft.cli.guest.options.{check}", lambda: None)
    guests = programs.check_guests()
    assert (guests.state, guests.found) == ("missing", "`qemu-system-x86_64` is not installed")
    assert "qemu-system-x86" in guests.remedy
