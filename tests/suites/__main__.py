"""Runs suites of other projects twice, without and under `weft run`, and compares what became of each test.

    python -m tests.suites [cpython perl php sqlite redis glibc bash glibc-processes]

Under `weft run`, each program begins with more memory than may be on this machine, so that its own leaves. The status
is 1 if a test ended otherwise there, and was not refused with a message.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

from tests.suites import processes, system_calls
from tests.suites.debian_source import run
from tests.suites.programs import SUITES, Outcomes, Suite
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

BUILD = Path(".build") / "suites"
LENT_BYTES = 1 << 30
# Each process begins with 24 MiB that have to leave, so a suite takes several times as long under `weft run`.
SUITE_S = 7200 if os.environ.get("WEFT_RUN_GATE") == "stress" else 1500
SECRET = "s" * 40


def attempt(suite: Suite, before: list[str], environment: dict[str, str]) -> tuple[Outcomes, float]:
    """Run a suite. Returns what became of its tests, and how long it took."""
    began = time.monotonic()
    done = subprocess.run(
        [*before, *suite.command],
        cwd=suite.folder,
        env=environment,
        check=False,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        stdin=subprocess.DEVNULL,
        timeout=SUITE_S,
    )
    text = done.stdout.decode(errors="replace")
    (BUILD / f"{suite.name}.{'served' if before else 'ordinary'}.log").absolute().write_text(text)
    return suite.read(text), time.monotonic() - began


def main(names: list[str]) -> int:
    """Print a row for each suite, and each test that differs."""
    BUILD.mkdir(parents=True, exist_ok=True)
    ballast = (BUILD / "ballast.so").absolute()
    run(["cc", "-shared", "-fPIC", "-O1", "-o", str(ballast), "ballast.c", "-ldl"], Path(__file__).parent)
    differing = 0
    plain = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
    with Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        for name in ("a", "b"):
            start_node(crew, name, url, LENT_BYTES)
        under = [
            sys.executable,
            "-m",
            "weft.cli",
            "run",
            "--library",
            "--local",
            "16MiB",
            "--remote",
            "900MiB",
            "--disk",
            "off",
            "--",
        ]
        served_environment = plain | {"WEFT_SECRET": SECRET, COORDINATOR: url}
        for name in names or SUITES | processes.SUITES:
            suite = (SUITES | processes.SUITES | system_calls.SUITES)[name](BUILD)
            ordinary, ordinary_s = attempt(suite, [], plain)
            preloaded = {"LD_PRELOAD": str(ballast)} if suite.needs_ballast else {}
            served, served_s = attempt(suite, under, served_environment | preloaded)
            differs = {test for test in ordinary | served if ordinary.get(test) != served.get(test)}
            refused = {test for test in differs if served.get(test) == system_calls.REFUSED}
            passed = sum(outcome == "ok" for outcome in served.values())
            print(
                f"{suite.name} {suite.version}: {len(ordinary)} tests, {passed} passed under weft run, {len(differs)} "
                f"ended otherwise than in the ordinary run; {ordinary_s:.0f} and {served_s:.0f} s",
                flush=True,
            )
            for test in sorted(differs):
                print(
                    f"  {test}: {ordinary.get(test, 'not run')}, under weft run {served.get(test, 'not run')}",
                    flush=True,
                )
            differing += len(differs - refused) + (not ordinary)
    return int(differing > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
