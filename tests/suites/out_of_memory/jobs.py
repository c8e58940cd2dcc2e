"""Reads jobs.toml, installs the programs of a job, and generates its input."""

import os
import shutil
import subprocess
from pathlib import Path

import msgspec

CACHE = Path("/var/tmp/weft-oom")
"""Outside the checkout, which an ordinary user may be unable to reach."""
_INSTALL = Path(__file__).parents[2] / "install_packages.sh"
_GENERATORS = r"""
rows() { mawk "function r(limit) { return int(rand() * limit) } BEGIN { srand(1); for (n = 0; n < $1; n++) { $2 } }"; }
bases() {
    python -c "import random, sys; random.seed(1)
sys.stdout.buffer.writelines(random.randbytes($2).translate(b'ACGT' * 64) + b'\n' for _ in range($1))"
}
"""


class Job(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An entry of jobs.toml."""

    name: str
    about: str
    report: str
    run: str
    prepare: str = ""
    debian: tuple[str, ...] = ()
    pypi: tuple[str, ...] = ()
    npm: tuple[str, ...] = ()

    @property
    def folder(self) -> Path:
        return CACHE / "jobs" / self.name

    @property
    def inputs(self) -> Path:
        return self.folder / "in"

    @property
    def environment(self) -> dict[str, str]:
        return {
            "IN": str(self.inputs),
            "PATH": f"{CACHE}/env/bin:/usr/sbin:/usr/bin",
            "NODE_PATH": f"{CACHE}/node_modules",
            "LC_ALL": "C.UTF-8",
            "OPENBLAS_NUM_THREADS": "1",
        }


def read_jobs() -> dict[str, Job]:
    entries = msgspec.toml.decode(Path(__file__).with_name("jobs.toml").read_bytes())
    return {name: msgspec.convert(entry | {"name": name}, Job) for name, entry in entries.items()}


def bash(script: str) -> list[str]:
    return ["bash", "-euo", "pipefail", "-c", script]


def prepare(job: Job) -> None:
    """Make the job ready to run. A changed entry discards its cached input and native result."""
    CACHE.mkdir(exist_ok=True)
    if CACHE.lstat().st_uid != os.geteuid():
        raise SystemExit(f"weft: {CACHE} belongs to another user; remove it")
    stamp, entry = job.folder / "entry.json", msgspec.json.encode(job)
    if stamp.exists() and stamp.read_bytes() == entry:
        return
    _install(job)
    shutil.rmtree(job.folder, ignore_errors=True)
    job.inputs.mkdir(parents=True)
    subprocess.run(bash(_GENERATORS + job.prepare), cwd=job.inputs, env=job.environment, check=True)
    stamp.write_bytes(entry)


def _install(job: Job) -> None:
    # Debian's npm conflicts with builds of Node.js that include their own.
    needs_npm = job.npm and not Path("/usr/bin/npm").exists()
    packages = ["iproute2", "mawk", "python3-venv", *job.debian, *(["npm"] if needs_npm else [])]
    known = subprocess.run(["dpkg-query", "--status", *packages], capture_output=True, text=True, check=False).stdout
    if known.count("Status: install ok installed") < len(packages):
        subprocess.run([_INSTALL, *packages], check=True)
    if not (pip := CACHE / "env/bin/pip").exists():
        subprocess.run(["/usr/bin/python3", "-m", "venv", CACHE / "env"], check=True)
    if job.pypi:
        subprocess.run([pip, "install", "--quiet", *job.pypi], check=True)
    if job.npm:
        subprocess.run(["npm", "install", "--silent", "--ignore-scripts", "--prefix", CACHE, *job.npm], check=True)
