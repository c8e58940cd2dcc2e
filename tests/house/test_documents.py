"""The documents are consistent: links have targets, shown commands exist, and no placeholders are left."""

import re
import tomllib

import click

from tests.house.makefiles import MAKEFILES
from tests.house.pages import BENCHMARKS, BLOCK, DOCS, GUIDES, PAGES, RECIPES, ROOT
from weft import __version__
from weft.cli.__main__ import weft as weft_command

DOCUMENTS = sorted([*ROOT.glob("*.md"), ROOT / "benches" / "README.md", *(ROOT / "docs").rglob("*.md")])
LINK = re.compile(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)")
HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
NAMED_FILE = re.compile(r"`((?:benches|containers|examples|harness|python|rust|tests)/[\w./-]+\.[a-z]+)`")
SHELL_LINE = re.compile(r"(?:^|`)(make|weft) ([a-z-]+)", re.MULTILINE)


def anchors_of(text: str) -> set[str]:
    """Return the anchors of a document's headings."""
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in HEADING.findall(text)}


def test_every_link_has_a_target() -> None:
    assert anchors_of("## Engines: the cloud profile\n") == {"engines-the-cloud-profile"}
    for document in DOCUMENTS:
        for name, anchor in LINK.findall(document.read_text()):
            target = document.parent / name if name else document
            assert target.exists(), f"{document.name} links to {name}, which does not exist"
            known = not anchor or anchor in anchors_of(target.read_text())
            assert known, f"{document.name} links to {name}#{anchor}, and there is no such heading"


def test_every_example_is_named() -> None:
    text = "".join(document.read_text() for document in DOCUMENTS)
    programs = [path for path in (ROOT / "examples").iterdir() if path.suffix in (".py", ".sh", ".c")]
    assert len(programs) > 5
    assert [path.name for path in programs if f"examples/{path.name}" not in text] == []


def test_every_command_in_readme_exists() -> None:
    targets = set(re.findall(r"^([a-z-]+):", MAKEFILES, re.MULTILINE))
    shown = SHELL_LINE.findall((ROOT / "README.md").read_text())
    assert len(shown) >= 6, "README no longer shows its commands"
    for program, command in shown:
        known = targets if program == "make" else set(weft_command.list_commands(click.Context(weft_command)))
        assert command in known, f"README shows `{program} {command}`, which does not exist"


def test_readme_quotes_figures_as_they_are() -> None:
    table = BENCHMARKS.read_text().partition("\n| Job ")[2].partition("\n\n")[0]
    headings, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in f"| Job {table}".splitlines())
    figures = {f"{row[0]}, {heading}": cell for row in rows for heading, cell in zip(headings, row, strict=True)}
    bars = dict(re.findall(r'aria-label="([^"]+)">([^<]+)<', (ROOT / "docs" / "real-jobs.svg").read_text()))
    assert len(bars) == 15
    assert bars == {name: figures.get(name) for name in bars}, "redraw the chart with benches/jobs/chart.py"

    text = (ROOT / "README.md").read_text().partition("\n## Performance\n")[2].partition("\n## ")[0]
    quoted = set(re.findall(r"(\d+\.\d+)x", text))
    assert quoted, "README no longer quotes the headline figures"
    in_one_cgroup = BENCHMARKS.read_text().partition("\n| Program | cgroup ")[2].partition("\n\n")[0]
    means = set(re.findall(r"\d+\.\d+", in_one_cgroup.partition("| geometric mean ")[2]))
    assert quoted == means, "README's figures are not the geometric means of docs/reference/benchmarks.md"


def test_readme_quotes_single_jobs_as_they_are() -> None:
    (sentence,) = [line for line in (ROOT / "README.md").read_text().splitlines() if line.startswith("SQLite with")]
    weft, swap, fitting = re.findall(r"\d+\.\d+", sentence)
    assert f"quarter of the rows | {weft} | {swap} |" in BENCHMARKS.read_text()
    assert re.search(rf"small files \| [^|]+ \| {re.escape(fitting)} \|", BENCHMARKS.read_text())


def test_measurements_are_only_in_benchmarks() -> None:
    for page in PAGES:
        if page != BENCHMARKS and page.parent.name != "decisions":
            assert not re.search(r"\d (µs|GB/s)\b", page.read_text()), f"{page.name}: move figures to benchmarks.md"


def test_every_page_is_in_the_index_of_its_folder() -> None:
    assert [page.name for page in PAGES if page.parent == DOCS] == [], "move these into a folder of docs/"
    for page in PAGES:
        if page.name != "README.md":
            index = ROOT / "README.md" if page in GUIDES else page.with_name("README.md")
            assert page in {index.parent / name for name, _ in LINK.findall(index.read_text())}, page.name


def test_reading_path_does_not_link_to_internals() -> None:
    for page in (ROOT / "README.md", *GUIDES, *RECIPES):
        assert [name for name, _ in LINK.findall(page.read_text()) if "internals/" in name] == [], page.name


def test_headings_of_a_page_differ() -> None:
    """A link to a repeated heading would always lead to the first."""
    for page in PAGES:
        headings = HEADING.findall(BLOCK.sub("", page.read_text()))
        assert len(headings) == len(set(headings)), page.name


def test_every_named_file_exists() -> None:
    for document in DOCUMENTS:
        for path in NAMED_FILE.findall(document.read_text()):
            assert (ROOT / path).exists(), f"{document.name} names {path}, which does not exist"


def test_packages_have_one_version() -> None:
    for name, table in (("pyproject.toml", "project"), ("Cargo.toml", "workspace")):
        content = tomllib.loads((ROOT / name).read_text())[table]
        assert content.get("package", content)["version"] == __version__, name
    changelog = (ROOT / "CHANGELOG.md").read_text()
    assert re.findall(r"^## (?!Unreleased$)(.+)", changelog, re.MULTILINE)[0] == __version__


def test_every_decision_is_in_the_index() -> None:
    folder = DOCS / "internals" / "decisions"
    index = (folder / "README.md").read_text()
    titles = {path.name: HEADING.findall(path.read_text())[0] for path in folder.glob("0*.md")}
    assert titles
    assert [name for name, title in titles.items() if f"[{title}]({name})" not in index] == []


def test_no_placeholder_is_left() -> None:
    for document in DOCUMENTS:
        assert not re.search(r"\b(TODO|FIXME|BENCH_TABLE|PERFORMANCE|DEMO_OUTPUT)\b", document.read_text()), (
            document.name
        )
