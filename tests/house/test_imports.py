"""Packages import only the packages and modules that imports.toml allows."""

import ast
import functools
import re
import tomllib
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "python" / "weft"
TABLE = tomllib.loads((Path(__file__).parent / "imports.toml").read_text())
ALLOWED: dict[str, list[str]] = TABLE["packages"]
FILES = sorted(PACKAGE.rglob("*.py"))
OTHER_PROGRAMS_VARIABLES = {"LC_CTYPE", "LD_PRELOAD", "NOTIFY_SOCKET", "SUDO_USER", "USER", "XDG_CONFIG_HOME"}
"""Those of systemd, desktops, the C library and the loader, which nobody sets for Weft."""
READ_DIRECTLY = re.compile(r"\benv(?:iron)?(?:\.get\(|\[)\"?(\w+)")


def package_of(path: Path) -> str:
    """Return the package that a file is in: its folder under `weft`, or its own name."""
    first = path.relative_to(PACKAGE).parts[0]
    return first.removesuffix(".py")


@functools.cache
def imported(path: Path) -> set[str]:
    """Return the dotted names that a file imports anywhere."""
    names: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: imports are absolute"
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
    return names


def packages_imported(path: Path) -> set[str]:
    own = [name.split(".") for name in imported(path) if name.split(".")[0] == "weft"]
    # `from weft import __version__` names no package.
    return {parts[1] for parts in own if len(parts) > 1 and not parts[1].startswith("__")}


def test_file_imports_only_allowed_packages() -> None:
    for path in FILES:
        package, name = package_of(path), path.relative_to(PACKAGE)
        assert package in ALLOWED, f"{package} is not listed in imports.toml"
        assert packages_imported(path) <= {package, *ALLOWED[package]}, f"{name} imports what {package} may not"


def test_package_has_few_entries() -> None:
    assert {package_of(path) for path in FILES} == set(ALLOWED)
    assert len(ALLOWED) <= 18


@pytest.mark.parametrize("package", TABLE["layers"])
def test_nothing_inside_a_package_imports_upwards(package: str) -> None:
    layers = TABLE["layers"][package]

    def height(part: str) -> int:
        return layers.index(part if part in layers else "*")

    offenders = [
        f"{path.relative_to(PACKAGE)} imports {name}"
        for path in (PACKAGE / package).rglob("*.py")
        for name in imported(path)
        if name.startswith(f"weft.{package}.")
        and height(name.split(".")[2]) > height(path.relative_to(PACKAGE / package).parts[0].removesuffix(".py"))
    ]
    assert offenders == []


@pytest.mark.parametrize("pattern", TABLE["pure"])
def test_rules_and_routes_import_only_data_types(pattern: str) -> None:
    names = {name for path in PACKAGE.glob(pattern) for name in imported(path) if name.startswith("weft.")}
    assert names
    assert [name for name in names if not name.startswith(tuple(TABLE["pure"][pattern]))] == []


def test_commands_start_no_process() -> None:
    """Supervising is the work of `jobs` and `machine`. The demo has its own processes."""
    commands = [path for path in (PACKAGE / "cli").rglob("*.py") if "demo" not in path.relative_to(PACKAGE).parts]
    assert [path.name for path in commands if re.search(r"Popen|os\.fork|posix_spawn", path.read_text())] == []


@pytest.mark.parametrize("section", ["forbidden", "ports"])
def test_restricted_modules_are_imported_only_where_allowed(section: str) -> None:
    modules, packages = set(TABLE[section]["modules"]), TABLE[section]["packages"]
    offenders = [
        f"{path.relative_to(PACKAGE)} imports {name}"
        for path in FILES
        if str(path.relative_to(PACKAGE)).startswith(tuple(packages)) and path.name != "__main__.py"
        for name in imported(path)
        if name.split(".")[0] in modules
    ]
    assert offenders == []


def test_no_package_imports_cli_or_testing() -> None:
    for package, allowed in ALLOWED.items():
        assert not {"cli", "testing"} & set(allowed), package
    for one in ("coordinator", "agent"):
        assert not {"coordinator", "agent"} & set(ALLOWED[one]), "they communicate over HTTP"


def test_allowed_imports_have_no_cycle() -> None:
    done: set[str] = set()
    while len(done) < len(ALLOWED):
        ready = {package for package, allowed in ALLOWED.items() if set(allowed) - {"_native"} <= done} - done
        assert ready, f"a cycle among {sorted(set(ALLOWED) - done)}"
        done |= ready


def test_variables_are_read_in_one_place() -> None:
    """Otherwise a value means something else where its quotes or line end are kept."""
    offenders = [
        f"{path.relative_to(PACKAGE)} reads {name}"
        for path in FILES
        if path != PACKAGE / "config" / "reading.py"
        for name in READ_DIRECTLY.findall(path.read_text())
        if name not in OTHER_PROGRAMS_VARIABLES
    ]
    assert offenders == []


def test_imports_and_variables_are_found(tmp_path: Path) -> None:
    path = tmp_path / "module.py"
    path.write_text("from random import Random\ndef late():\n    import weft.cli.output\n")
    assert packages_imported(path) == {"cli"}
    assert imported(path) == {"random.Random", "weft.cli.output"}
    assert READ_DIRECTLY.findall('os.environ["ONE"] + env.get("OTHER")') == ["ONE", "OTHER"]
