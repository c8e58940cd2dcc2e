"""Every package that Weft imports is declared in pyproject.toml. `make test-install` checks an installed wheel."""

import re
import sys
import tomllib

from tests.house.test_imports import FILES, PACKAGE, imported

PROJECT = tomllib.loads((PACKAGE.parents[1] / "pyproject.toml").read_text())["project"]
MODULES = {"pynacl": "nacl", "nats-py": "nats", "cuda-core": "cuda"}
"""Distributions whose module has another name."""
OPTIONAL = {
    "delta": ("client/formats/delta.py",),
    "fsspec": ("client/datasets/", "client/filesystem.py", "client/formats/location.py"),
    "journals": ("ledger/journal/nats", "ledger/journal/postgres"),
    "tables": (
        *("client/formats/delta.py", "client/formats/int96.py", "client/formats/table"),
        *("client/sharing/arrow_", "client/sharing/pandas_"),
    ),
    "torch": ("client/sharing/tensors.py",),
    "zarr": ("client/formats/zarr_stores.py",),
    "gpu": ("dataplane/gpu",),
}
"""The files that may import each extra, by the beginning of their paths."""
ENGINES = {"lmcache", "sglang", "torch", "vllm"}
"""An inference engine loads the modules in `kv/`, and brings these along."""


def modules_of(requirements: list[str]) -> set[str]:
    names = (re.split(r"[^\w-]", requirement)[0] for requirement in requirements)
    return {MODULES.get(name, name.replace("-", "_")) for name in names}


def test_every_imported_package_is_declared() -> None:
    always = {"weft", *sys.stdlib_module_names, *modules_of(PROJECT["dependencies"])}
    undeclared = []
    for path in FILES:
        name = str(path.relative_to(PACKAGE))
        allowed = always | (ENGINES if name.startswith("kv/") else set())
        for extra, files in OPTIONAL.items():
            if name.startswith(files):
                allowed |= modules_of(PROJECT["optional-dependencies"][extra])
        undeclared += [f"{name}: {module}" for module in {one.split(".")[0] for one in imported(path)} - allowed]
    assert undeclared == []
