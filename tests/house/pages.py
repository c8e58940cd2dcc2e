"""The pages of the manual. Tests take them from here, so that a page keeps its tests when it moves."""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(page for page in DOCS.rglob("*.md") if page.parent != DOCS / "site")]
GUIDES = [page for page in PAGES if page.parent == DOCS / "guide"]
RECIPES = [page for page in PAGES if page.parent == DOCS / "recipes"]
BENCHMARKS = DOCS / "reference" / "benchmarks.md"
BLOCK = re.compile(r"^```(\S*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
LISTED: dict[str, dict[str, list[str]]] = tomllib.loads(Path(__file__).with_name("documented_blocks.toml").read_text())


def listed_for(page: Path) -> dict[str, list[str]]:
    """Return the entries of `documented_blocks.toml` for a page."""
    return LISTED.get(str(page.relative_to(ROOT)), {})
