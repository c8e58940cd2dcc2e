"""The text of the Makefile, with the file that it includes."""

from pathlib import Path

MAKEFILES = "\n".join((Path(__file__).parents[2] / name).read_text() for name in ("Makefile", "tests/tests.mk"))
