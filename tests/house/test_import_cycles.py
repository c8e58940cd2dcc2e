"""There are no cyclic imports, so each source file can be read with only what it imports."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PYTHON = ROOT / "python"
CRATES = sorted(manifest.parent for manifest in (ROOT / "rust").rglob("Cargo.toml"))
_TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ \{.*?^\}", re.DOTALL | re.MULTILINE)
_USE = re.compile(r"^(?:#\[.*\] )?(?:pub(?:\(.*?\))? )?use ([^;]+);", re.MULTILINE)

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
    """Return the files that define what each file of a crate names. A parent may name its own children."""
    source = crate / "src"
    uses: Graph = {}
    for path in source.rglob("*.rs"):
        module = _module_of(source, path)
        named = {*re.findall(r"\b(?:\w+::)+(?:\w+|\*)", _without_groups(_code(path)))}
        found = {file for name in named for file in _definitions(source, _absolute(name.split("::"), module))}
        uses[path] = {file for file in found if not file.is_relative_to(source.joinpath(*module))} - {path}
    return uses


def _definitions(source: Path, names: list[str], seen: frozenset[Path] = frozenset()) -> set[Path]:
    """The file that defines an item, behind any number of re-exports. A glob can make it several.

    A path into another crate seems to lead back to the file that has it, and so ends the search.
    """
    file = _module_file(source, names, ".rs", "mod.rs") or source / "lib.rs"
    if file in seen or not file.exists():
        return set()
    module = _module_of(source, file)
    item, *rest = names[len(module) :] or ["self"]
    if item == "self" or item in _defined_names(file):
        return {file}
    targets = [
        [*target[:-1], item if name == "*" else target[-1], *rest]
        for name, target in _imports(file)
        if "*" in (name, item) or name == item
    ]
    found = (_definitions(source, _absolute(target, module), seen | {file}) for target in targets)
    return set().union(*found) or {file}


@cache
def _imports(path: Path) -> list[tuple[str, list[str]]]:
    """Each name that a `use` adds to a module, with its path. The module's children see the private ones too."""
    imports = []
    for statement in _USE.findall(_code(path)):
        for item in _without_groups(statement).split(","):
            target, _, alias = item.strip().partition(" as ")
            names = target.removesuffix("::self").split("::")
            imports.append((alias or names[-1], names))
    return imports


@cache
def _code(path: Path) -> str:
    """Tests may name anything, and so may comments."""
    return re.sub(r"//.*", "", _TEST_MODULE.sub("", path.read_text()))


@cache
def _defined_names(path: Path) -> set[str]:
    return set(re.findall(r"^(?:\S+ )*?(?:struct|enum|trait|type|const|static|fn) (\w+)", _code(path), re.MULTILINE))


def _module_of(source: Path, path: Path) -> list[str]:
    return [name for name in path.relative_to(source).with_suffix("").parts if name not in ("mod", "lib")]


def _without_groups(text: str) -> str:
    """Expand groups such as `a::{b, c::{d}}`."""

    def expand(group: re.Match[str]) -> str:
        return ", ".join(group[1] + item.strip() for item in group[2].split(",") if item.strip())

    while (expanded := re.sub(r"\b((?:\w+::)+)\{([^{}]*)\}", expand, text)) != text:
        text = expanded
    return text


def _absolute(names: list[str], module: list[str]) -> list[str]:
    """A path in `module`, from the root of the crate."""
    for name in names:
        module = {"crate": [], "super": module[:-1], "self": module}.get(name, [*module, name])
    return module


def _module_file(root: Path, names: list[str], suffix: str, package_file: str) -> Path | None:
    """Return the file of the longest prefix of a dotted name that is a module."""
    for length in range(len(names), 0, -1):
        location = root.joinpath(*names[:length])
        for path in (location.with_suffix(suffix), location / package_file):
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


@pytest.mark.parametrize(
    ("root", "parent", "line"),
    [
        ("pub use folder::used::Item;", "", "use crate::Item;"),
        ("", "pub(crate) use used::{Other, Item};", "use super::Item;"),
        ("", "#[cfg(unix)] pub(in crate::folder) use used::Item;", "use super::Item;"),
        ("", "use self::used::Item;", "fn call() { super::Item::new() }"),
        ("pub use folder::Renamed;", "pub use used::Item as Renamed;", "use crate::{Renamed};"),
        ("pub use folder::*;", "pub use used::*;", "use crate::Item;"),
        ("pub use folder::used::{self};", "", "use crate::used::Item;"),
        ("", "pub use used::Item;", "use super::*;"),
    ],
)
def test_every_form_of_re_export_is_followed(tmp_path: Path, root: str, parent: str, line: str) -> None:
    (folder := tmp_path / "src" / "folder").mkdir(parents=True)
    for name, text in {"../lib": root, "mod": parent, "used": "pub struct Item;", "user": line}.items():
        (folder / f"{name}.rs").write_text(text)
    assert rust_uses(tmp_path)[folder / "user.rs"] == {folder / "used.rs"}


def test_cycle_is_found() -> None:
    one, other = ROOT / "one", ROOT / "other"
    assert find_cycle({one: {other}, other: {one}}) == ["one", "other", "one"]
