"""The short form of fuzzing, and that the fuzzer finds each kind of failure."""

import itertools
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzz import running, texts
from tests.fuzz.running import Parser, fuzz
from tests.fuzz.units import MODULES, UNITS, check_units, entries_of_unit


@pytest.mark.parametrize("module", MODULES)
def test_parsers_return_a_value_or_a_short_refusal(module):
    for library in ("pandas", "polars", "pyarrow") if module == "tables" else ():
        pytest.importorskip(library)
    command = [
        sys.executable,
        "-m",
        "tests.fuzz",
        "--module",
        module,
        "--rounds",
        "10" if module == "requests" else "60",
    ]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("redaction", b"http://" * 18_000),
        ("redaction", b"http://a?" + b":" * 120_000 + b"a"),
        ("invitation", b"s@a" + b" " * 120_000 + b"--lend 1G"),
    ],
    ids=["schemes", "punctuation", "spaces"],
)
def test_repetition_takes_linear_time(name, content):
    [parser] = [one for one in texts.parsers() if one.name == name]
    assert running.outcome_of(parser, content) == "accepted"


def test_fuzzer_finds_a_traceback_and_an_endless_loop(monkeypatch):
    monkeypatch.setattr(running, "CPU_S_MAX", 0.05)
    endless = Parser("endless", lambda content: content == b"1" or any(False for _ in itertools.count()), [b"1"])
    findings = fuzz([Parser("int", int, [b"1"]), endless], 0, lambda rounds: rounds < 5)
    assert {failure.partition(" at ")[0] for failure in findings.failures} == {"int: ValueError", "endless: _TooSlow"}


def test_unit_has_only_its_own_entries():
    assert [entry.name for entry in entries_of_unit("slurm-lists")] == ["Slurm hosts", "Slurm counts"]


def test_long_run_cannot_omit_an_entry(monkeypatch):
    monkeypatch.setitem(UNITS, "one", ["new/a", "new/b"])
    with pytest.raises(LookupError, match="new/c is in 0 units"):
        check_units("new", ["a", "b", "c"])
    with pytest.raises(LookupError, match="new/b of the unit one matches no entry"):
        check_units("new", ["a"])
