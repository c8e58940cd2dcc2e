"""Installs entries of environments.toml: what a test suite or a benchmark needs besides Weft.

    .venv/bin/python -m tests.environments NAME...

An entry's stamp records its commands and a hash of each input file. The entry is installed again when these change.
The stamp is written only on success, so the next run retries a failure. This module needs only the standard library.
"""

import argparse
import fcntl
import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

PIP_INSTALL = "-m pip install --quiet --disable-pip-version-check --no-compile"
UV = "UV_NATIVE_TLS=1 {venv}/bin/uv --quiet"
SITE_PACKAGES = """$({folder}/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')"""


@dataclass(frozen=True)
class Environment:
    """An entry of environments.toml, which describes the fields."""

    name: str
    build: Path
    needs: Sequence[str] = ()
    apt: str = ""
    probe: str = ""
    folder: str = ""
    conda: Sequence[str] = ()
    venv: str = ""
    import_weft: bool = False
    groups: Sequence[str] = ()
    pip: Sequence[str] = ()
    run: Sequence[str] = ()
    inputs: Sequence[str] = ()
    optional_for: str = ""

    def set_up(self) -> None:
        """Install the entry unless it is up to date. Exit with an error if that fails and the entry is required."""
        stamp = self.build / self.folder / f"{self.name}.stamp"  # Deleting the folder deletes its stamp.
        wanted = self._fingerprint()
        if _contains(stamp, wanted):
            return
        self.build.mkdir(parents=True, exist_ok=True)
        with (self.build / f"{self.folder or 'shared'}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # Under `make -j`, another target may be installing the same entry.
            if _contains(stamp, wanted):
                return
            stamp.unlink(missing_ok=True)
            if not (failure := self._install()):
                stamp.parent.mkdir(exist_ok=True)
                stamp.write_text(wanted)
            elif self.optional_for:
                print(f"weft: the tests of {self.optional_for} skip ({failure})", flush=True)
            else:
                sys.exit(f"weft: cannot set up {self.name} ({failure})")

    def commands(self) -> list[str]:
        """Return the shell commands that install the entry."""
        paths = {"python": sys.executable, "venv": sys.prefix, "folder": (self.build / self.folder).absolute()}
        return [
            template.format_map({name: shlex.quote(str(path)) for name, path in paths.items()})
            for template in self._templates()
        ]

    def _templates(self) -> Iterator[str]:
        if self.apt:
            yield f"tests/install_packages.sh {self.apt}"
        if self.conda:
            yield "rm -rf {folder}"
            yield f"micromamba create --yes --quiet --prefix {{folder}} --channel conda-forge {shlex.join(self.conda)}"
        if self.groups:
            groups = tomllib.loads(Path("pyproject.toml").read_text())["dependency-groups"]
            packages = shlex.join(package for group in self.groups for package in groups[group])
            yield f"{{python}} {PIP_INSTALL} --constraint constraints.txt {packages}"
        install = f"{{python}} {PIP_INSTALL}"
        if self.venv == "uv":
            yield f"{install} uv"
            yield f"{UV} venv --allow-existing --python {{python}} {{folder}}"
            install = f"{UV} pip install --python {{folder}}"
        elif self.venv:
            yield "{python} -m venv --clear {folder}"
            install = f"{{folder}}/bin/python {PIP_INSTALL}"
        yield from (f"{install} {arguments}" for arguments in self.pip)
        if self.import_weft:
            yield f'echo "$PWD/python" >"{SITE_PACKAGES}/weft.pth"'
        yield from self.run

    def _fingerprint(self) -> str:
        lines = self.commands()
        named = [word for word in " ".join(lines).split() if word.endswith((".txt", ".toml"))]
        lines += [f"{name} {hashlib.sha256(Path(name).read_bytes()).hexdigest()}" for name in (*named, *self.inputs)]
        if self.venv:
            lines.append(sys.version)
        if self.groups or (self.pip and not self.venv):  # A new .venv has lost these packages.
            lines.append(f".venv of {Path(sys.prefix, 'pyvenv.cfg').stat().st_mtime_ns}")
        return "\n".join(lines) + "\n"

    def _install(self) -> str:
        """Return why the installation failed, or an empty string."""
        if self.probe and subprocess.run(["bash", "-c", self.probe], capture_output=True).returncode == 0:
            return ""
        if self.apt and self.optional_for and not (os.geteuid() == 0 and shutil.which("apt-get")):
            return f"on Debian: apt-get install {self.apt}"
        print(f"weft: setting up {self.name}" + (f" with Debian's {self.apt}" if self.probe else ""), flush=True)
        for command in self.commands():
            if subprocess.run(["bash", "-eu", "-o", "pipefail", "-c", command]).returncode != 0:
                return f"this failed: {command}"
        return ""


def _contains(stamp: Path, text: str) -> bool:
    return stamp.exists() and stamp.read_text() == text


def load(build: Path) -> dict[str, Environment]:
    """Return the entries of environments.toml by name."""
    table = tomllib.loads(Path("tests/environments.toml").read_text())
    return {name: Environment(name, build, **entry) for name, entry in table.items()}


def main() -> None:
    """Install the entries that the command line names, each after those that it needs."""
    parser = argparse.ArgumentParser(description="Install entries of tests/environments.toml.")
    parser.add_argument("names", nargs="+", metavar="NAME")
    parser.add_argument("--build", type=Path, default=Path(".build"), help="the folder for environments and stamps")
    arguments = parser.parse_args()
    known = load(arguments.build)

    def with_needs(names: Sequence[str]) -> Iterator[str]:
        for name in names:
            if name not in known:
                parser.error(f"tests/environments.toml has no entry {name}")
            yield from with_needs(known[name].needs)
            yield name

    for name in dict.fromkeys(with_needs(arguments.names)):
        known[name].set_up()


if __name__ == "__main__":
    main()
