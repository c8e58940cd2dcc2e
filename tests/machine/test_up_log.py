"""The log of `weft up` while logrotate(8) or a person moves or empties it."""

from pathlib import Path

from weft.machine.background import LOG_FILE, RunningLog


def test_log_continues_in_new_file_after_rotation(tmp_path: Path) -> None:
    up, log = RunningLog(tmp_path), tmp_path / LOG_FILE
    up.write(b"one\n")
    log.rename(tmp_path / "up.log.1")
    log.touch()
    up.write(b"two\n")
    log.unlink()
    up.write(b"three\n")
    up.close()
    assert (tmp_path / "up.log.1").read_text() == "one\n"
    assert log.read_text() == "three\n"


def test_emptied_log_has_only_new_lines(tmp_path: Path) -> None:
    up, log = RunningLog(tmp_path), tmp_path / LOG_FILE
    up.write(b"one\n")
    log.write_bytes(b"")
    up.write(b"two\n")
    up.close()
    assert log.read_bytes() == b"two\n"
