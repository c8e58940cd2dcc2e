"""The short form of fuzzing, and that the fuzzer finds each kind of failure."""

import itertools
import subprocess
import sys
from pathlib import Path

import pytest

from tests.fuzz import running, texts
from tests.fuzz.__main__ import GROUPS
from tests.fuzz.running import Parser, fuzz


@pytest.mark.parametrize("group", GROUPS)
def test_parsers_return_a_value_or_a_short_refusal(group):
    for library in ("pandas", "polars", "pyarrow") if group == "tables" else ():
        pytest.importorskip(library)
    command = [sys.executable, "-m", "tests.fuzz", group, "--rounds", "10" if group == "requests" else "60"]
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
