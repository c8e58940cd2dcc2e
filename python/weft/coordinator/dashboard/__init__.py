"""The page at /ui. Its markup, style and scripts are joined into one response, which contains no data.

The page allows itself no other script, whatever it is made to show: the browser runs only the one with this hash.
"""

import base64
import hashlib
from pathlib import Path
from typing import Final

_FOLDER: Final = Path(__file__).parent
SCRIPTS: Final = (
    "elements",
    "formatting",
    "tables",
    "pages",
    "requests",
    "graphs",
    "cluster",
    "jobs",
    "machines",
    "items",
    "log",
    "receipts",
    "panel",
    "overview",
    "notice",
    "token",
    "connection",
)
"""The files in `scripts`, in the order in which they run. They share one scope."""


def _read(name: str) -> str:
    return (_FOLDER / name).read_text(encoding="utf-8")


def _join_page() -> bytes:
    """The page, with the hash of its script in its content security policy."""
    script = "\n".join(['"use strict";', *(_read(f"scripts/{name}.js") for name in SCRIPTS)])
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    page = _read("index.html").replace("SCRIPT_HASH", f"sha256-{digest}", 1)
    page = page.replace("<style>STYLE</style>", f"<style>{_read('style.css')}</style>", 1)
    return page.replace("<script>SCRIPT</script>", f"<script>{script}</script>", 1).encode()


PAGE: Final = _join_page()
