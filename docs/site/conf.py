"""Sphinx's settings for `make docs`. The sources are the repository's Markdown files, so their links work in both."""

import inspect
import re
from pathlib import Path
from typing import Any

import click
from sphinx.application import Sphinx
from sphinx.ext.napoleon import GoogleDocstring

import weft
from weft.cli.__main__ import weft as weft_command

project = "Weft"
release = weft.__version__
root_doc = "README"
include_patterns = ["*.md", "benches/README.md", "docs/**.md"]
exclude_patterns = [".*", "target", "docs/site"]
extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.napoleon",
    "sphinx_click",
    "sphinxcontrib.programoutput",
]

default_role = "code"  # Docstrings quote code as Markdown does.
highlight_language = "text"
smartquotes = False  # They would turn `--local` into a dash.
myst_heading_anchors = 4
autodoc_typehints = "none"
autodoc_class_signature = "separated"
autodoc_default_options = {"exclude-members": "__init__, __new__, inherit"}
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"Weft {release}"
html_static_path = html_css_files = ["weft.css"]
html_extra_path = ["index.html"]
html_show_copyright = html_copy_source = False


def _add_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    if page == root_doc:
        source[0] += "\n" + Path(__file__).with_name("navigation.md").read_text()
    elif page.startswith("docs/") and page.endswith("/README"):
        # The sidebar lists the pages of a folder in the order of its index.
        links = re.findall(r"\]\(([\w-]+|\w+/README)\.md[#)]", source[0])
        source[0] += "\n```{toctree}\n:hidden:\n\n" + "\n".join(dict.fromkeys(links)) + "\n```\n"


def _plain_signature(_app: Sphinx, kind: str, _name: str, thing: Any, *_rest: object) -> tuple[str, None] | None:
    """A signature without types."""
    if kind not in ("function", "method") or not inspect.isfunction(thing):
        return None
    named = inspect.signature(thing).parameters
    shown = [one for name, one in named.items() if name != "self"]
    return str(inspect.Signature([one.replace(annotation=one.empty) for one in shown])), None


def _parse_sections(app: Sphinx, kind: str, _name: str, _thing: Any, _options: object, lines: list[str]) -> None:
    """Napoleon ignores the sections of an attribute's docstring, and the blocking methods of `Peer` are attributes."""
    if kind == "attribute" and "Args:" in lines:
        lines[:] = GoogleDocstring(lines, app.config).lines()


def _load_subcommands(command: click.Command | None) -> None:
    """sphinx-click omits the lazily loaded commands of a group that also has others."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        found = {name: command.get_command(context, name) for name in command.list_commands(context)}
        command.commands = {name: inner for name, inner in found.items() if inner is not None}
        for inner in found.values():
            _load_subcommands(inner)


def setup(app: Sphinx) -> None:
    """Register the hooks above."""
    _load_subcommands(weft_command)
    app.connect("source-read", _add_navigation)
    app.connect("autodoc-process-signature", _plain_signature)
    app.connect("autodoc-process-docstring", _parse_sections, priority=400)  # Before Napoleon, which has 500.
