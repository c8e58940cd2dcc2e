"""Members of a chain decide every block again, so a release that changes a decision must raise `RULES`."""

import ast
import hashlib
import shutil
from pathlib import Path

import weft
from tests.process.releases import package_of
from weft.model.chain import RULES
from weft.model.version import VERSION

PACKAGES = Path(weft.__file__).parents[1]
RELEASED = {"0.5.0": (1, "6b48191340cd6ae9")}
"""The rules of each release, and the digest of the code that decides its blocks."""
_RULES_PACKAGES = ("weft.model", "weft.ledger.core", "weft.core")
"""The last one is the name in 0.5.0."""


def rules_digest(packages):
    """A digest of the code that decides a block, and of what it imports from the core and the model.

    Comments, docstrings and formatting do not count. Messages do, because some of them become part of events.
    """
    waiting, codes = ["weft.coordinator.chain.blocks"], {}
    while waiting:
        name = waiting.pop()
        base = packages.joinpath(*name.split("."))
        path = base / "__init__.py" if base.is_dir() else base.with_suffix(".py")
        if name in codes or name == "weft.model.version" or not path.exists():
            continue
        tree = ast.parse(path.read_text())
        codes[name] = list(words_of(tree))
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom) and node.module.startswith(_RULES_PACKAGES):
                waiting += [node.module, *(f"{node.module}.{one.name}" for one in node.names)]
    return hashlib.sha256(repr(sorted(codes.items())).encode()).hexdigest()[:16]


def words_of(node):
    """The kinds, names and values of a syntax tree. Unlike `ast.dump`, it omits the empty fields of newer Pythons."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    yield type(node).__name__
    yield from (
        value for _, value in ast.iter_fields(node) if isinstance(value, str | bytes | int | float) and value != ""
    )
    for child in ast.iter_child_nodes(node):
        yield from words_of(child)
    yield "end"


def test_changed_decisions_raise_the_rules():
    digest = rules_digest(PACKAGES)
    assert VERSION in RELEASED, f"add this release to RELEASED: {VERSION!r}: {(RULES, digest)!r}"
    for version, (rules, released) in RELEASED.items():
        assert rules < RULES or (rules, released) == (RULES, digest), (
            f"blocks may be decided differently than in {version}; raise RULES in python/weft/model/chain.py, and add "
            "the upgrade of a chain to the changelog"
        )


def test_recorded_digest_is_that_of_the_release(tmp_path):
    assert rules_digest(package_of("02a88b3b", tmp_path)) == RELEASED["0.5.0"][1]


def test_digest_follows_decisions_and_ignores_comments(tmp_path):
    for folder in ("ledger/core", "model", "coordinator/chain"):
        shutil.copytree(PACKAGES / "weft" / folder, tmp_path / "weft" / folder)
    placement = tmp_path / "weft/ledger/core/region_placement.py"
    source = placement.read_text()
    placement.write_text(source.replace('"""Plans', '# A comment.\n"""Decides'))
    assert rules_digest(tmp_path) == rules_digest(PACKAGES)
    placement.write_text(source.replace("> free_bytes", ">= free_bytes"))
    assert rules_digest(tmp_path) != rules_digest(PACKAGES)
