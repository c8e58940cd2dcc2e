"""Crates depend only on those that imports.toml allows."""

import tomllib
from pathlib import Path

import pytest

from tests.house.test_import_cycles import CRATES

ALLOWED = tomllib.loads((Path(__file__).parent / "imports.toml").read_text())["crates"]
MANIFESTS = [tomllib.loads((crate / "Cargo.toml").read_text()) for crate in CRATES]
# The released crate `pager` is not `weft-pager`.
BY_NAME = {
    {"pager": "compat-pager"}.get(name := manifest["package"]["name"], name.removeprefix("weft-")): manifest
    for manifest in MANIFESTS
}


def dependencies(crate, *kinds):
    tables = [BY_NAME[crate], *BY_NAME[crate].get("target", {}).values()]
    names = {name for table in tables for kind in kinds for name in table.get(kind, {})}
    return {name.removeprefix("weft-") for name in names if name.startswith("weft-")}


def test_crates_have_the_listed_dependencies():
    found = {crate: dependencies(crate, "dependencies", "build-dependencies") for crate in BY_NAME}
    assert found == {crate: set(names) for crate, names in ALLOWED.items()}


@pytest.mark.parametrize("crate", ["transport", "mount", "gate", "preload", "run-policy", "run-protocol", "run-server"])
def test_neither_crate_nor_its_tests_need_the_pager_of_regions(crate):
    needed = dependencies(crate, "dependencies", "build-dependencies", "dev-dependencies")
    while more := {name for one in needed for name in ALLOWED[one]} - needed:
        needed |= more
    assert "pager" not in needed
