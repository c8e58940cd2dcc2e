"""A Jupyter kernel: cells that run the pandas job, a shell command, and a sleep that is interrupted."""

import sys
from pathlib import Path
from typing import Any

from jupyter_client.manager import start_new_kernel

CELL_S = 600
HERE = Path(__file__).parent
CELLS = [
    f"import sys; sys.path.insert(0, {str(HERE)!r}); sys.argv = {sys.argv!r}",
    (HERE / "pandas_job.py").read_text(),
    "!echo shell",
    "import time\ntry: print('sleeping', flush=True); time.sleep(9999)\nexcept KeyboardInterrupt: print('interrupted')",
    "report('again', table['size'])",
]


def show(message: dict[str, Any]) -> None:
    text = message["content"].get("text", "")
    sys.stdout.write(text)
    if "sleeping" in text:
        manager.interrupt_kernel()


manager, client = start_new_kernel(startup_timeout=CELL_S)
try:
    for cell in CELLS:
        reply = client.execute_interactive(cell, timeout=CELL_S, output_hook=show)["content"]
        if reply["status"] != "ok":
            sys.exit(str(reply))
finally:
    client.stop_channels()
    manager.shutdown_kernel()
