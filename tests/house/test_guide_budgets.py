"""The reading path stays short, and full of examples. Words are counted as `wc -w` counts them.

To make room, move a fact to the reference. Do not compress sentences.
"""

import re
from pathlib import Path

import pytest

from tests.house.pages import BLOCK, GUIDES, RECIPES, ROOT
from weft import __version__

WORDS_MAX = {
    "start": 700,
    "concepts": 600,
    "run": 800,
    "arrays": 900,
    "regions": 600,
    "caches": 700,
    "objects": 400,
    "transfers": 400,
    "operate": 900,
    "lab": 500,
    "security": 500,
    "originals": 800,
}
ALL_GUIDES_WORDS_MAX = 7_500
"""As many as the introduction and the guides of uv."""
WORDS_PER_BLOCK_MAX = 150
RECIPE_WORDS_MAX = 400
README_WORDS_MAX = 1_100
VERSION = re.compile(r"(?<![\d.])0\.\d+\.\d+(?!\.?\d)|\b(?:[Vv]ersions?|Weft|[Ff]ormat|[Rr]elease) v?\d")

each_guide = pytest.mark.parametrize("guide", GUIDES, ids=lambda guide: guide.stem)


def words_of(page: Path) -> int:
    return len(page.read_text().split())


def test_guides_fit_their_total_budget() -> None:
    assert {guide.stem for guide in GUIDES} == {*WORDS_MAX}
    assert sum(map(words_of, GUIDES)) <= ALL_GUIDES_WORDS_MAX


@each_guide
def test_guide_fits_its_budget(guide: Path) -> None:
    assert words_of(guide) <= WORDS_MAX[guide.stem]


@each_guide
def test_guide_has_enough_examples(guide: Path) -> None:
    assert len(BLOCK.findall(guide.read_text())) * WORDS_PER_BLOCK_MAX >= words_of(guide)


@each_guide
def test_guide_ends_with_links_to_the_reference(guide: Path) -> None:
    assert "](../reference/" in guide.read_text().rpartition("\n## ")[2]


@each_guide
def test_guide_names_no_version_of_weft(guide: Path) -> None:
    assert __version__ not in guide.read_text()
    assert VERSION.findall(guide.read_text()) == [], "describe earlier versions in docs/reference/upgrading.md"


def test_versions_are_told_from_other_numbers() -> None:
    assert all(VERSION.search(text) for text in ("since 0.3.0.", "Weft 0.3", "version 1.2", "format 12"))
    assert not VERSION.search("10.0.0.1, 0.0.0.0, 0.5 s, Linux 5.11 and Python 3.11")


def test_recipes_and_readme_fit_their_budgets() -> None:
    assert len(RECIPES) > 10
    assert {page.name: words_of(page) for page in RECIPES if words_of(page) > RECIPE_WORDS_MAX} == {}
    assert words_of(ROOT / "README.md") <= README_WORDS_MAX
