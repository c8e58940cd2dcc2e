"""What the files of programs say about whether a library can serve them."""

import struct
import subprocess
import sys
from pathlib import Path

import pytest

from weft.dataplane.executables import is_go_program
from weft.jobs import preload_library, unservable_programs

INTERPRETER, NOTES = 3, 4
GO = struct.pack("<3I", 4, 4, 4) + b"Go\0\0" + b"1234"


def program(path: Path, segments: dict[int, bytes]) -> Path:
    """Write an ELF file for this processor with these segments."""
    with Path(sys.executable).open("rb") as own:
        head = own.read(32) + struct.pack("<QQIHHHH", 64, 0, 0, 64, 56, len(segments), 0) + bytes(4)
    headers, content = b"", b""
    for kind, data in segments.items():
        offset = 64 + 56 * len(segments) + len(content)
        headers += struct.pack("<II6Q", kind, 0, offset, 0, 0, len(data), len(data), 1)
        content += data
    path.write_bytes(head + headers + content)
    return path


@pytest.fixture(autouse=True)
def _machine_serves_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unservable_programs, "report_machine", lambda: {"userfaultfd": True, "kernel_faults": True})


@pytest.mark.parametrize(
    ("name", "segments", "reason"),
    [
        ("tool", {INTERPRETER: b"/lib64/ld-linux-x86-64.so.2\0"}, None),
        ("tool", {}, "statically linked"),
        ("tool", {INTERPRETER: b"/lib/ld-musl-x86_64.so.1\0"}, "ld-musl"),
        ("tool", {INTERPRETER: b"/lib64/ld-linux-x86-64.so.2\0", NOTES: GO}, None),
        ("java", {INTERPRETER: b"/lib64/ld-linux-x86-64.so.2\0"}, None),
    ],
)
def test_program_is_served_unless_its_file_says_otherwise(
    tmp_path: Path, name: str, segments: dict[int, bytes], reason: str | None
) -> None:
    found = unservable_programs.find_obstacle(program(tmp_path / name, segments))
    assert found is None if reason is None else reason in str(found)


@pytest.mark.parametrize("flags", ["-fsanitize=address", "-fsanitize=leak", "-fsanitize=address -static-libasan"])
def test_program_with_any_sanitizer_is_not_served(tmp_path: Path, flags: str) -> None:
    command = ["cc", *flags.split(), "-x", "c", "-", "-o", tmp_path / "checked"]
    if subprocess.run(command, input=b"int main(void) { return 0; }", check=False).returncode:
        pytest.skip("this C compiler lacks that sanitizer")
    assert "is built with a sanitizer" in str(unservable_programs.find_obstacle(tmp_path / "checked"))


def test_script_is_judged_by_its_interpreter(tmp_path: Path) -> None:
    static = program(tmp_path / "interpreter", {})
    script = tmp_path / "script"
    script.write_text(f"#!{static} -x\n")
    assert "statically linked" in str(unservable_programs.find_obstacle(script))


@pytest.mark.parametrize("first_line", ["#!/usr/bin/env node", "#!/usr/bin/env -S KEY=1 node --flag"])
def test_interpreter_is_found_as_env_does(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first_line: str) -> None:
    program(tmp_path / "node", {}).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    script = tmp_path / "script"
    script.write_text(f"{first_line}\n")
    assert "statically linked" in str(unservable_programs.find_obstacle(script))


def test_go_program_is_recognized_by_its_note(tmp_path: Path) -> None:
    assert is_go_program(program(tmp_path / "go", {NOTES: GO}))
    assert not is_go_program(program(tmp_path / "c", {}))


def test_loader_gets_a_path_without_spaces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    installed = tmp_path / "my files" / "library.so"
    installed.parent.mkdir()
    installed.touch()
    monkeypatch.setattr(preload_library, "LIBRARY", installed)
    with preload_library._loadable() as library:
        assert " " not in str(library)
        assert library.samefile(installed)
    assert not library.exists()
