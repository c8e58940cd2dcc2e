"""Each call that the guides use is in the API reference, with its parameters, its errors and an example.

`tests/process/manual/test_docstrings.py` runs the examples.
"""

import builtins
import re

import weft
from tests.house.pages import PAGES, ROOT
from tests.house.public_calls import CALLS, REFERENCE

GENERATED = ("errors", "variables")
MANUAL = [page for page in PAGES if page.parent.name != "decisions" and page.stem not in GENERATED]
GUIDES = "\n".join(path.read_text() for path in (*MANUAL, *ROOT.glob("examples/**/*.py")))
USED = set(re.findall(r"(?:[.`]|\b(?=[A-Z]))(\w+)\(", GUIDES))
"""Matched by name, so a guide that calls `x.read(` uses every method `read`."""
WITHOUT_ERRORS = {
    *("Cache.stats", "Member.transports", "Remote", "Transfer.cancel", "Transfer.poll"),
    *("testing.Cluster", "testing.Cluster.online", "testing.Cluster.start", "testing.SimulatedLoop.run_until"),
    "testing.lender_machine.SimulatedMachine.kill",
}
EXCEPTIONS = {
    "Advert": "native; `Registration.advertise` has its error and its example",
    "Advert.encode": "the same",
    "Cluster": "programs call `connect`; the guide's call is that of `weft.testing`",
    "GpuReader": "an example would need a GPU",
    "GpuReader.read": "the same",
    "GpuUnpack": "the same",
}


def section(call, heading):
    return re.findall(r"^    ([\w.]+):", call.doc.partition(f"{heading}:\n")[2].partition("\n\n")[0], re.MULTILINE)


def test_reference_shows_every_exported_name():
    missing = [name for name in weft.__all__ if callable(getattr(weft, name)) and f":: weft.{name}\n" not in REFERENCE]
    assert missing == []


def test_calls_of_the_guides_are_fully_documented():
    incomplete = {
        call.name
        for call in CALLS
        if call.name.rpartition(".")[2] in USED
        if not (call.name == "Endpoint" and call.doc.startswith("A process's"))  # The class that `weft.Endpoint` makes.
        if ">>> " not in call.doc
        or section(call, "Args") != call.parameters
        or bool(section(call, "Raises")) == (call.name in WITHOUT_ERRORS)
    }
    assert incomplete == set(EXCEPTIONS), "give these docstrings `Args:`, `Raises:` and an example"


def test_parameter_lists_match_the_signatures():
    described = [call for call in CALLS if "Args:" in call.doc]
    assert len(described) > 50
    assert [call.name for call in described if section(call, "Args") != call.parameters] == []


def test_documented_errors_exist():
    named = {name for call in CALLS for name in section(call, "Raises") if "." not in name}
    assert "BadArgument" in named
    assert [name for name in named if not hasattr(weft.errors, name) and not hasattr(builtins, name)] == []
