"""Runs programs that people use with half of their memory on this machine, and compares their output.

    python -m tests.suites.half_memory [NAME...]

Each is a shell script in the folder of this name. A program may be too slow to end in time. Then `weft run` must have
said so, and what would help. The status is 1 if an output differs, or if nothing was said.
"""

import hashlib
import os
import subprocess
import sys
import time
from pathlib import Path

from tests.suites.__main__ import BUILD, LENT_BYTES, SECRET
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

LIMIT_S = 100
LOCAL_MIB_MIN = 16
SCRIPTS = Path(__file__).parent / "half_memory"


def attempt(command: list[str], environment: dict[str, str]) -> tuple[str, str, float, int | None]:
    """Run a command. Returns a digest of its output, what it said, its time, and its status: None if it is too slow."""
    began = time.monotonic()
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL, text=True
    ) as process:
        try:
            output, said = process.communicate(timeout=LIMIT_S)
        except subprocess.TimeoutExpired:
            process.terminate()
            output, said = process.communicate()
            return "", said, time.monotonic() - began, None
    return (
        hashlib.sha256(output.encode()).hexdigest()[:12] if output else "",
        said,
        time.monotonic() - began,
        process.returncode,
    )


def measure(command: list[str], environment: dict[str, str]) -> int:
    """The most memory that one process of a command has. The kernel keeps the highest of all, so a new process asks."""
    code = "import resource, subprocess, sys; subprocess.run(sys.argv[1:], stdout=-3, stderr=-3, stdin=-3); "
    code += "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 10)"
    done = subprocess.run(
        [sys.executable, "-c", code, *command], env=environment, check=True, capture_output=True, text=True
    )
    return int(done.stdout)


def main(names: list[str]) -> int:
    """Print a row for each program."""
    failed = 0
    plain = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
    with Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        for name in ("a", "b"):
            start_node(crew, name, url, LENT_BYTES)
        served_environment = plain | {"WEFT_SECRET": SECRET, COORDINATOR: url}
        for name in names or sorted(path.stem for path in SCRIPTS.iterdir()):
            command = ["bash", str(SCRIPTS / f"{name}.sh")]
            right, said, ordinary_s, status = attempt(command, plain)
            if not right or status != 0:
                print(f"{name}: it does not run here, with or without Weft: {said.strip()[-200:]}", flush=True)
                failed += 1
                continue
            peak = measure(command, plain)
            local = max(LOCAL_MIB_MIN, peak // 2)
            under = [
                sys.executable,
                "-m",
                "weft.cli",
                "run",
                "--local",
                f"{local}MiB",
                "--remote",
                "900MiB",
                "--disk",
                "off",
                "--",
            ]
            output, said, served_s, status = attempt([*under, *command], served_environment)
            what = "equal" if output == right else "too slow to end" if status is None else f"DIFFERS, status {status}"
            sentence = next((line for line in said.splitlines() if line.startswith("weft:")), "")
            failed += output != right and not (status is None and sentence)
            print(
                f"{name}: {what}; {local} of {peak} MiB here; {ordinary_s:.1f} s, then {served_s:.1f} s. {sentence}",
                flush=True,
            )
    return int(failed > 0)


if __name__ == "__main__":
    BUILD.mkdir(parents=True, exist_ok=True)
    sys.exit(main(sys.argv[1:]))
