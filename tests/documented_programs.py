"""Runs the programs of the README or of the recipes after `weft up`, with warnings as errors.

    python tests/documented_programs.py [--keep-bytecode] readme|recipes

Every module is compiled anew, so that the compiler's warnings show, unless `--keep-bytecode` is given.
It imports only the standard library, so that it also runs where nothing but Weft's wheel is installed.
"""

import os
import re
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).parents[1]
README_PAGES = (ROOT / "README.md", *(ROOT / "docs" / "reference" / name for name in ("arrays.md", "regions.md")))
PROGRAM = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
DEADLINE_S = 90.0
ROLES = {"send-buffers-between-programs": ("receiver", "sender")}
"""Recipes that run twice at the same time, with these arguments. The second starts when the first has printed."""
ENGINES = ("import torch\nfrom torch", "import ray\n")
"""Programs with these lines are run by `make test-arrays`, on machines without a route out."""


def needs_engine(program: str) -> bool:
    return any(lines in program for lines in ENGINES)


def start(*command: str | Path) -> subprocess.Popen[str]:
    return subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


def finish(what: str, process: subprocess.Popen[str]) -> str:
    """Return the output of a process that must succeed. A warning in a thread or a finalizer shows only on stderr."""
    try:
        output, errors = process.communicate(timeout=DEADLINE_S)
    finally:
        process.kill()
    assert (process.returncode, errors) == (0, ""), f"{what}: status {process.returncode}\n{output}{errors}"
    return output


@contextmanager
def cluster(folder: Path, *, keeps_bytecode: bool = False) -> Iterator[None]:
    for name in [name for name in os.environ if name.startswith(("WEFT_", "COORDINATOR_", "PYTHON"))]:
        del os.environ[name]
    # On one machine, programs would otherwise map the lender's memory and take no faults.
    os.environ.update(WEFT_DATA_DIR=str(folder / "data"), WEFT_DISCOVERY="off", WEFT_TRANSPORT="tcp")
    os.environ.update(PYTHONWARNINGS="error", PYTHONUNBUFFERED="1")
    if not keeps_bytecode:
        os.environ["PYTHONPYCACHEPREFIX"] = str(folder / "compiled")
    os.chdir(folder)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    weft = Path(sys.executable).with_name("weft")
    subprocess.run([weft, "up", "--lend", "800MiB", "--port", str(port)], check=True, stdout=subprocess.DEVNULL)
    try:
        finish("weft status", start(weft, "status"))
        yield
    finally:
        subprocess.run([weft, "down", "--force"], check=True, stdout=subprocess.DEVNULL)
    log = (folder / "data" / "up.log").read_text()
    assert not re.search(r"Warning|Traceback", log), log


def run_readme() -> Iterator[str]:
    programs = [program for page in README_PAGES for program in PROGRAM.findall(page.read_text())]
    for number, program in enumerate(programs, start=1):
        name = f"program {number} of the README and the pages on arrays and regions"
        expected = re.findall(r"print\(.*\)\s+# (\S+)", program)
        printed = finish(name, start(sys.executable, "-c", program)).split()
        assert printed == expected, f"{name} printed {printed}, and its comments say {expected}"
        yield name


def run_recipes() -> Iterator[str]:
    for page in sorted((ROOT / "docs" / "recipes").glob("*.md")):
        for number, program in enumerate(PROGRAM.findall(page.read_text()), start=1):
            if needs_engine(program):
                continue
            name, path = f"program {number} of {page.name}", Path("recipe.py")
            path.write_text(program)
            if (roles := ROLES.get(page.stem)) is None:
                printed = finish(name, start(sys.executable, path))
            else:
                with start(sys.executable, path, roles[0]) as first:
                    assert first.stdout is not None
                    first.stdout.readline()
                    try:
                        printed = finish(name, start(sys.executable, path, roles[1]))
                    except BaseException:
                        first.kill()
                        raise
                    printed += finish(name, first)
            assert printed, f"{name} printed nothing"
            assert ": False" not in printed, f"{name} failed a check of its own: {printed}"
            yield name


if __name__ == "__main__":
    keeps = sys.argv[1:2] == ["--keep-bytecode"]
    with tempfile.TemporaryDirectory() as temporary, cluster(Path(temporary), keeps_bytecode=keeps):
        for part in sys.argv[1 + keeps :]:
            for done in {"readme": run_readme, "recipes": run_recipes}[part]():
                print(f"{done}: ok", flush=True)
