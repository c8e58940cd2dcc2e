"""There are no cyclic imports, so each source file can be read with only what it imports."""

import ast
import re
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PYTHON = ROOT / "python"
CRATES = sorted(manifest.parent for manifest in (ROOT / "rust").rglob("Cargo.toml"))
_TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{.*?^\}", re.DOTALL | re.MULTILINE)

Graph = dict[Path, set[Path]]


def python_imports() -> Graph:
    """Return the files of the package that each file imports, including imports for type checking.

    The package's `__init__.py` is excluded: it names everything, and imports it lazily.
    """
    package_init = PYTHON / "weft" / "__init__.py"
    files = {path: set(_imported_files(path)) - {path, package_init} for path in PYTHON.rglob("*.py")}
    assert files, "the package has no files"
    return files


def _imported_files(path: Path) -> Iterator[Path]:
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{alias.name}" for alias in node.names]
        else:
            continue
        for name in names:
            if (found := _module_file(PYTHON, name.split("."), ".py", "__init__.py")) is not None:
                yield found


def rust_uses(crate: Path) -> Graph:
    """Return the modules that each file of a crate names. A parent may name its own children."""
    source = crate / "src"
    uses: Graph = {}
    for path in source.rglob("*.rs"):
        module = [name for name in path.relative_to(source).with_suffix("").parts if name != "mod"]
        # Tests may name anything, and so may comments.
        text = re.sub(r"//.*", "", _TEST_MODULE.sub("", path.read_text()))
        found = (_module_file(source, _absolute(names, module), ".rs", "mod.rs") for names in _rust_paths(text))
        children = source.joinpath(*module)
        uses[path] = {file for file in found if file is not None and not file.is_relative_to(children)} - {path}
    return uses


def _rust_paths(text: str) -> Iterator[list[str]]:
    """Every path in the text, with groups such as `a::{b, c::{d}}` expanded."""

    def expand(group: re.Match[str]) -> str:
        return ", ".join(group[1] + item.strip() for item in group[2].split(",") if item.strip())

    while (expanded := re.sub(r"\b((?:\w+::)+)\{([^{}]*)\}", expand, text)) != text:
        text = expanded
    return (path.split("::") for path in set(re.findall(r"\b(?:\w+::)+(?:\w+|\*)", text)))


def _absolute(names: list[str], module: list[str]) -> list[str]:
    """A path in `module`, from the root of the crate."""
    for name in names:
        module = {"crate": [], "super": module[:-1], "self": module}.get(name, [*module, name])
    return module


def _module_file(root: Path, names: list[str], suffix: str, package_file: str) -> Path | None:
    """Return the file of the longest prefix of a dotted name that is a module."""
    for length in range(len(names), 0, -1):
        place = root.joinpath(*names[:length])
        for path in (place.with_suffix(suffix), place / package_file):
            if path.is_file():
                return path
    return None


def find_cycle(graph: Graph) -> list[str]:
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return [str(path.relative_to(ROOT)) for path in error.args[1]]
    return []


def test_python_files_have_no_cyclic_imports() -> None:
    assert find_cycle(python_imports()) == []


@pytest.mark.parametrize("crate", CRATES, ids=lambda crate: crate.name)
def test_crate_modules_have_no_cyclic_uses(crate: Path) -> None:
    assert find_cycle(rust_uses(crate)) == []


@pytest.mark.parametrize(
    "line",
    [
        "use crate::folder::used::Item;",
        "use crate::{Item, folder::{\n    used::{self, Other},\n}};",
        "use super::used as renamed;",
        "pub(crate) use super::{used::*};",
        "use self::super::super::folder::used;",
        "fn call() { super::used::function() }",
        "#[cfg(test)]\nmod tests;\nuse super::used;",
    ],
)
def test_every_form_of_use_is_seen(tmp_path: Path, line: str) -> None:
    (folder := tmp_path / "src" / "folder").mkdir(parents=True)
    (folder / "used.rs").write_text("// use super::user;\n#[cfg(test)]\nmod tests {\n    use crate::folder::user;\n}")
    (folder / "user.rs").write_text(line)
    assert rust_uses(tmp_path) == {folder / "user.rs": {folder / "used.rs"}, folder / "used.rs": set()}


def test_cycle_is_found() -> None:
    one, other = ROOT / "one", ROOT / "other"
    assert find_cycle({one: {other}, other: {one}}) == ["one", "other", "one"]
