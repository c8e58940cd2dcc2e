"""The text of the Makefile, with the files that it includes."""

from pathlib import Path

_NAMES = ("Makefile", "tests/tests.mk", "benches/benches.mk")
MAKEFILES = "\n".join((Path(__file__).parents[2] / name).read_text() for name in _NAMES)
