"""The folders of the pager crate import in one direction, in the order that imports.toml gives."""

import re
import tomllib
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "rust" / "pager" / "src"
FOLDERS: list[str] = tomllib.loads((Path(__file__).parent / "imports.toml").read_text())["pager"]["folders"]


def modules_used(text: str) -> set[str]:
    """The top-level modules that a Rust file names outside its comments and its unit tests."""
    code = re.sub(r"//.*", "", text.partition("#[cfg(test)]")[0])
    assert not re.search(r"crate::\{|super::super", code), "name each module with crate::, so that this test sees it"
    return set(re.findall(r"\bcrate::(\w+)", code))


def test_every_folder_has_a_place() -> None:
    assert sorted(FOLDERS) == sorted(path.name for path in SOURCE.iterdir() if path.is_dir())


def test_no_file_imports_a_later_folder() -> None:
    upward = []
    for path in SOURCE.rglob("*.rs"):
        folder = path.relative_to(SOURCE).parts[0]
        later = FOLDERS[FOLDERS.index(folder) + 1 :] if folder in FOLDERS else FOLDERS
        upward += [f"{path.relative_to(SOURCE)} imports {name}" for name in modules_used(path.read_text()) & set(later)]
    assert upward == []


def test_imports_are_found() -> None:
    text = "use crate::calls::a; // crate::window\nfn f() { crate::eviction::g() }\n#[cfg(test)]\nuse crate::faults;"
    assert modules_used(text) == {"calls", "eviction"}
