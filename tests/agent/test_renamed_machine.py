"""Objects of a machine whose hostname changed."""

import fcntl
from pathlib import Path

from weft.agent.objects.changed_hostname import adopt


def store(path: Path) -> Path:
    (path / "objects").mkdir(parents=True)
    (path / "lock").touch()
    return path


def test_single_unused_folder_gets_new_name(tmp_path: Path) -> None:
    messages: list[str] = []
    old, used = store(tmp_path / "old"), store(tmp_path / "used")
    (old / "objects/kept").touch()
    with (used / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        adopt(tmp_path / "new", messages.append)
    assert (tmp_path / "new/objects/kept").exists()
    assert messages == ["using the objects of old, this machine's previous name, under the name new"]


def test_several_folders_are_named_and_left(tmp_path: Path) -> None:
    messages: list[str] = []
    store(tmp_path / "a")
    store(tmp_path / "b")
    adopt(tmp_path / "new", messages.append)
    assert not (tmp_path / "new").exists()
    assert "a, b" in messages[0]


def test_existing_folder_is_kept(tmp_path: Path) -> None:
    store(tmp_path / "old")
    store(tmp_path / "new")
    adopt(tmp_path / "new", lambda message: (_ for _ in ()).throw(AssertionError(message)))
    assert (tmp_path / "old").exists()
