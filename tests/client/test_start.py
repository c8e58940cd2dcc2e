"""Programs and commands do not import what they rarely need."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize("module", ["weft.client.cluster", "weft.cli.run", "weft.cli.status"])
def test_asyncio_is_not_imported(module):
    program = f"import sys, {module}; print('asyncio' in sys.modules)"
    assert (
        subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "False\n"
    )
