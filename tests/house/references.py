"""Makes the pages of docs/reference that follow from the code, and puts the programs of `examples/` into the recipes.

    python -m tests.house.references

Names, signatures, commands, the first sentences of docstrings, codes and statuses come from the package. What a
docstring does not say is in two tables beside this file: what to do about an error (`remedies.toml`), and what a
variable means (`variables.toml`). `test_references.py` fails when a page is stale, or a table lacks something.
"""

import ast
import functools
import inspect
import re
import textwrap
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import click

import weft
from tests.house.client_stub import client_stub
from weft import config
from weft.api.errors import status_of_class
from weft.api.routes import ROUTES
from weft.cli.__main__ import weft as weft_command
from weft.coordinator_client.operations import Operations
from weft.coordinator_client.route_methods import ALIASES

ROOT = Path(__file__).parents[2]
PAGES = ROOT / "docs" / "reference"
CLIENT_STUB = ROOT / "python" / "weft" / "coordinator_client" / "operations.pyi"
RECIPES = sorted((ROOT / "docs" / "recipes").glob("*.md"))
COMMAND = "python -m tests.house.references"
REMEDIES: Mapping[str, str] = tomllib.loads(Path(__file__).with_name("remedies.toml").read_text())
VARIABLES: Mapping[str, Mapping[str, tuple[str, str]]] = tomllib.loads(
    Path(__file__).with_name("variables.toml").read_text()
)
MADE = f"<!-- Made from the code by `{COMMAND}`. -->"
SOURCES = [*(ROOT / "python" / "weft").rglob("*.py"), *(ROOT / "rust").glob("*/src/**/*.rs")]
VALUES = """## How values may be written

A wrong value stops the process with status 2 (the
coordinator) or 1 (a node), and a message that names the variable.

Values may have spaces, line ends, a byte-order mark or a pair of quotes around them, as `docker --env-file` and editors
leave them. A value that itself begins and ends with quotes needs two pairs. Only the cluster's secret keeps its quotes:
write it in the same way on every machine. `~` is the home directory. A `COORDINATOR_PORT` like `tcp://10.0.0.1:8080`,
which Kubernetes sets for a service named `coordinator`, is ignored. Files with secrets and keys must be readable by
their owner alone, or be mounted so that nobody can change them (mode 0440 or 0444, or read-only). C programs use others
too, and print a warning."""


def summary_of(thing: object) -> str:
    """Return the first sentence of a docstring."""
    return first_sentence(inspect.getdoc(thing) or "")


def first_sentence(text: str) -> str:
    """Return the first sentence of a text, for a cell of a table."""
    paragraph = " ".join(text.partition("\n\n")[0].split())
    sentence = re.match(r".*?\.(?= [A-Z`]|$)", paragraph)
    return (sentence[0] if sentence else paragraph).replace("|", r"\|")


def call_of(name: str, function: Callable[..., Any]) -> str:
    """Return how a function is called, without types: `attach(mode="read", *, local=None)`."""
    parameters = [
        parameter.replace(annotation=inspect.Parameter.empty)
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name != "self"
    ]
    shown = inspect.Signature(parameters)
    return f"{name}{shown}"


def members_of(kind: type) -> Iterator[tuple[str, str]]:
    """Yield how each public method and attribute of a class is used, and what it does.

    Of a base class, which no page describes, only `close` is shown.
    """
    yield from attributes_of(kind)
    for name, member in inspect.getmembers_static(kind):
        if name in vars(Operations):
            continue
        if name.startswith("_") or not (name in vars(kind) or name == "close"):
            continue
        used = getattr(kind, name)
        if callable(used):
            if used.__name__ == name:  # Other names are kept for earlier programs.
                yield call_of(name, used), summary_of(used)
        elif isinstance(member, property | functools.cached_property) or inspect.isgetsetdescriptor(member):
            yield name, summary_of(member)


def attributes_of(kind: type) -> Iterator[tuple[str, str]]:
    """Yield the attributes that `__init__` sets and describes, as it does with methods of the native core."""
    if not inspect.isfunction(kind.__init__):  # type: ignore[misc]
        return
    [function] = ast.parse(textwrap.dedent(inspect.getsource(kind.__init__))).body  # type: ignore[misc]
    assert isinstance(function, ast.FunctionDef)
    for statement, after in pairwise(function.body):
        match statement, after:
            case ast.AnnAssign(target=ast.Attribute(attr=name)), ast.Expr(value=ast.Constant(value=str(text))):
                yield name, first_sentence(text)


def table(head: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> str:
    """Return a table in Markdown."""
    lines = [f"|{'|'.join(f' {cell} ' if cell else ' ' for cell in cells)}|" for cells in (head, *rows)]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:]])


def public_classes() -> dict[str, type]:
    """Return the classes that programs use, by name. A function with a class's name stands for what it returns."""
    public = {name: getattr(weft, name) for name in weft.__all__ if not name.startswith("_")}
    made = {
        name: inspect.signature(thing).return_annotation
        for name, thing in public.items()
        if inspect.isfunction(thing) and name[0].isupper()
    }
    return {name: thing for name, thing in {**public, **made}.items() if isinstance(thing, type)}


def python_page() -> str:
    """Describe every public name of the package."""
    functions = {name: thing for name in weft.__all__ if inspect.isfunction(thing := getattr(weft, name))}
    called = [(f"`{call_of(f'weft.{name}', thing)}`", summary_of(thing)) for name, thing in functions.items()]
    sections = [
        f"# Python names\n\n{MADE}",
        "`help(weft.connect)` shows a whole description. Errors are in `weft.errors` ([errors](errors.md)).",
        table(("function", ""), called),
    ]
    for name, kind in public_classes().items():
        sections += [f"## {name}", summary_of(kind)]
        if fields := getattr(kind, "__struct_fields__", ()):
            sections.append("Fields: " + ", ".join(f"`{field}`" for field in fields) + ".")
        if members := [(f"`{call}`", what) for call, what in members_of(kind)]:
            sections.append(table(("", ""), members))
    names = {operation: f"`{alias}`, " for alias, operation in ALIASES.items()}
    routes = [(f"{names.get(one.operation, '')}`{one.operation}`", f"`{one.method} {one.path}`") for one in ROUTES]
    sections += [
        "## Operations of Client and AsyncClient",
        "Each is a method with types. Its arguments are the fields of the route, as `help()` shows them.",
        table(("method", "route"), routes),
    ]
    return "\n\n".join(sections) + "\n"


def error_classes() -> dict[str, type[weft.errors.WeftError]]:
    """Return every class of the tree by its code."""

    def below(kind: type[weft.errors.WeftError]) -> Iterator[type[weft.errors.WeftError]]:
        yield kind
        for child in kind.__subclasses__():
            yield from below(child)

    return {kind.code: kind for kind in below(weft.errors.WeftError)}


def errors_page() -> str:
    """List every code with its class, its HTTP status and what to do."""
    rows, families = [], []
    for code, kind in sorted(error_classes().items(), key=lambda item: (item[0].lower(), item[0])):
        name = f"`{kind.__name__}`"
        if code in REMEDIES:
            again = "yes" if kind.temporary else ""
            cells = (f"`{code}`", name, str(status_of_class(kind)), again, summary_of(kind), REMEDIES[code])
            rows.append(cells)
        else:
            families.append((name, f"`{code}`", summary_of(kind)))
    return f"""# Errors

{MADE}

Programs catch the class, which is in `weft.errors`. HTTP answers have the code and the status. *Again* says that the
same request may succeed later. An error's facts are attributes: `error.region`, `error.node_id`.

{table(("code", "class", "status", "again", "what happened", "what to do"), rows)}

In the node API (`/v2`), `INVALID_FIELD` is `INVALID_PARAMS` with status 400, and refused tokens also have a number:
40101 for `MISSING_TOKEN`, 40102 for `BAD_TOKEN`.

## Families

To catch several errors at once:

{table(("class", "code", ""), families)}
"""


def variables_page() -> str:
    """List every variable with its default and its meaning."""
    groups = [
        f"## {group}\n\n"
        + table(
            ("variable", "default", "meaning"),
            [(f"`{name}`", default, meaning) for name, (default, meaning) in variables.items()],
        )
        for group, variables in VARIABLES.items()
    ]
    return "\n\n".join([f"# Variables\n\n{MADE}", *groups, VALUES]) + "\n"


def variables_in_code() -> set[str]:
    """Return the names of all variables that the sources mention."""
    words = {word for path in SOURCES for word in re.findall(r'"([A-Z][A-Z0-9_]*[A-Z0-9])"', path.read_text())}
    return {word for word in words if config.settings_of({word: "1"})} - {*error_classes()}


def commands_page() -> str:
    """List every command with its arguments and what it does."""

    def rows_of(context: click.Context) -> Iterator[tuple[str, str]]:
        command = context.command
        if not isinstance(command, click.Group) or command.invoke_without_command:
            arguments = [one.make_metavar(context) for one in command.params if isinstance(one, click.Argument)]
            yield f"`{' '.join([context.command_path, *arguments])}`", first_sentence(command.help or "")
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                child = command.get_command(context, name)
                assert child is not None
                if not child.hidden:
                    yield from rows_of(click.Context(child, parent=context, info_name=name))

    rows = list(rows_of(click.Context(weft_command, info_name="weft")))
    return f"""# Commands

{MADE}

`--help` behind a command shows its options. Many have `--json` for programs.

{table(("command", ""), rows)}
"""


def with_programs(recipe: str) -> str:
    """Return a recipe with its programs as they are in `examples/`: each follows a comment with its path."""

    def shown(marker: re.Match[str]) -> str:
        return f"<!-- {marker[1]} -->\n\n```python\n{(ROOT / marker[1]).read_text()}```"

    return re.sub(
        r"<!-- (examples/\w+\.py) -->(\n\n```python\n.*?^```)?", shown, recipe, flags=re.DOTALL | re.MULTILINE
    )


MAKERS: Mapping[str, Callable[[], str]] = {
    "commands.md": commands_page,
    "python.md": python_page,
    "errors.md": errors_page,
    "variables.md": variables_page,
}

if __name__ == "__main__":
    CLIENT_STUB.write_text(client_stub())
    for page, make in MAKERS.items():
        (PAGES / page).write_text(make())
    for path in RECIPES:
        path.write_text(with_programs(path.read_text()))
