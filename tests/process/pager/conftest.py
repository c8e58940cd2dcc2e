import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.conftest import PROGRAMS


@pytest.fixture(scope="session")
def library() -> Iterator[Path]:
    """`shared_words.c`, where every user may load it."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        built = Path(folder, "shared_words.so")
        subprocess.run(["cc", "-O1", "-shared", "-fPIC", "-o", built, PROGRAMS / "shared_words.c"], check=True)
        yield built
