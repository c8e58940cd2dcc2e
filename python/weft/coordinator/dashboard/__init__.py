"""The page at /ui: one static file with its script and its style, which reads GET /overview in the browser.

The page allows itself no other script, whatever it is made to show: the browser runs only the one with this hash.
"""

import base64
import hashlib
import re
from pathlib import Path
from typing import Final

_SCRIPT: Final = re.compile(r"<script>(.*?)</script>", re.DOTALL)


def _read_page() -> bytes:
    """The page, with the hash of its script in its content security policy."""
    text = Path(__file__).with_name("index.html").read_text(encoding="utf-8")
    found = _SCRIPT.search(text)
    assert found is not None, "the page has a script"
    digest = base64.b64encode(hashlib.sha256(found[1].encode()).digest()).decode()
    return text.replace("SCRIPT_HASH", f"sha256-{digest}", 1).encode()


PAGE: Final = _read_page()
