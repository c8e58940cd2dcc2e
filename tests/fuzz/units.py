"""Which entries belong to which unit of `units.toml`."""

import tomllib
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from importlib import import_module
from pathlib import Path

from tests.fuzz.running import Parser

UNITS: dict[str, list[str]] = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())


def modules_of(units: Iterable[str]) -> list[str]:
    """Each has a function `parsers`, which returns its entries and may write into the current directory."""
    return sorted({pattern.partition("/")[0] for unit in units for pattern in UNITS[unit]})


MODULES = modules_of(UNITS)


def entries_of_unit(unit: str) -> list[Parser]:
    return [
        entry
        for module in modules_of([unit])
        for entry in entries_of_module(module)
        if unit in _units_of(f"{module}/{entry.name}")
    ]


def entries_of_module(module: str) -> list[Parser]:
    entries: list[Parser] = import_module(f"tests.fuzz.{module}").parsers()
    check_units(module, [entry.name for entry in entries])
    return entries


def check_units(module: str, names: Sequence[str]) -> None:
    """Raise LookupError unless the module's entries and `units.toml` agree, so that the long run omits nothing."""
    entries = [f"{module}/{name}" for name in names]
    for entry in entries:
        if len(units := _units_of(entry)) != 1:
            raise LookupError(f"{entry} is in {len(units)} units; list it in one unit of units.toml")
    for unit, patterns in UNITS.items():
        for pattern in patterns:
            if pattern.startswith(f"{module}/") and not any(fnmatchcase(entry, pattern) for entry in entries):
                raise LookupError(f"{pattern} of the unit {unit} matches no entry; correct units.toml")


def _units_of(entry: str) -> list[str]:
    return [unit for unit, patterns in UNITS.items() if any(fnmatchcase(entry, pattern) for pattern in patterns)]
