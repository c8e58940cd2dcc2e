"""A headless Chromium, controlled over its debugging pipe. Tests are skipped if none is installed."""

import base64
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from harness.waiting import is_readable, wait_until

DEADLINE_S = 30.0
_NAMES = ("chromium", "chromium-browser", "google-chrome")


class BrowserPage:
    """A page that a test opens, reads and types into."""

    def __init__(self, commands: int, answers: int) -> None:
        self._commands = commands
        self._answers = answers
        self._rest = b""
        self._sent = 0
        self._session: str | None = None
        self.log_entries: list[str] = []
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        self._session = self._call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self._call(f"{domain}.enable")

    def open(self, url: str) -> None:
        """Open an address, and wait until its page is loaded."""
        self._call("Page.navigate", url=url)
        self.wait_for("location.protocol !== 'about:' && document.readyState === 'complete'")

    def leave(self) -> None:
        """Close the current page, and forget what it has logged."""
        self._call("Page.navigate", url="about:blank")
        self.wait_for("location.protocol === 'about:'")
        self.log_entries.clear()

    def resize(self, width: int, height: int, *, dark: bool = False) -> None:
        """Set the size of the window, and dark or light as the system's colour scheme."""
        self._call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self._call("Emulation.setEmulatedMedia", features=[scheme])

    def evaluate(self, script: str) -> Any:
        """Return the value of a JavaScript expression in the page."""
        answer = self._call("Runtime.evaluate", expression=script, returnByValue=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    def wait_for(self, script: str) -> Any:
        """Wait until a JavaScript expression is true, and return its value."""
        ends_at = time.monotonic() + DEADLINE_S
        while not (value := self.evaluate(script)):
            assert time.monotonic() < ends_at, (
                f"{script} did not become true: {self.evaluate('document.documentElement.innerText')}"
            )
            time.sleep(0.05)
        return value

    def type(self, text: str) -> None:
        """Type into the focused element. A newline is the Enter key."""
        for letter in text:
            key = {"key": "Enter", "code": "Enter", "text": "\r", "windowsVirtualKeyCode": 13} if letter == "\n" else {}
            for kind in ("keyDown", "keyUp"):
                self._call("Input.dispatchKeyEvent", type=kind, **(key or {"text": letter, "key": letter}))

    def click(self, selector: str) -> None:
        """Wait for an element, and click it."""
        element = f"document.querySelector({json.dumps(selector)})"
        self.wait_for(f"{element} !== null && ({element}.click(), true)")

    def text(self, selector: str) -> str:
        """The text that an element shows; empty if it is missing or hidden."""
        element = f"document.querySelector({json.dumps(selector)})"
        return str(self.evaluate(f"{element}?.checkVisibility() ? {element}.innerText : ''"))

    def wait_for_text(self, selector: str, part: str) -> str:
        """Wait until an element shows this among its text, and return all of that."""
        return wait_until(
            lambda: text if part in (text := self.text(selector)) else "",
            describe_failure=lambda: f"{selector} does not show {part!r}: {self.text('body')}",
        )

    @contextmanager
    def blocking(self, pattern: str) -> Iterator[None]:
        """Let the requests fail whose URLs match a pattern with asterisks."""
        self._call("Network.setBlockedURLs", urls=[pattern])
        try:
            yield
        finally:
            self._call("Network.setBlockedURLs", urls=[])

    def accept_any_certificate(self) -> None:
        """Open HTTPS pages whose authority the browser does not know."""
        self._call("Security.setIgnoreCertificateErrors", ignore=True)

    def save_screenshot(self, path: Path) -> None:
        """Save the whole page, at the window's width."""
        clip = self._call("Page.getLayoutMetrics")["cssContentSize"] | {"scale": 1}
        picture = self._call("Page.captureScreenshot", format="png", clip=clip, captureBeyondViewport=True)
        path.write_bytes(base64.b64decode(picture["data"]))

    def _call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._sent += 1
        message: dict[str, Any] = {"id": self._sent, "method": method, "params": parameters}
        if self._session is not None:
            message["sessionId"] = self._session
        os.write(self._commands, json.dumps(message).encode() + b"\0")
        while True:
            answer = self._receive()
            if answer.get("method") == "Log.entryAdded":
                self.log_entries.append(answer["params"]["entry"]["text"])
            elif answer.get("method") == "Runtime.exceptionThrown":
                self.log_entries.append(json.dumps(answer["params"]["exceptionDetails"]))
            elif answer.get("id") == self._sent:
                assert "error" not in answer, f"{method}: {answer['error']}"
                result: dict[str, Any] = answer["result"]
                return result

    def _receive(self) -> dict[str, Any]:
        while b"\0" not in self._rest:
            assert is_readable(self._answers, DEADLINE_S), "the browser does not answer"
            part = os.read(self._answers, 1 << 20)
            assert part, "the browser ended"
            self._rest += part
        line, _, self._rest = self._rest.partition(b"\0")
        answer: dict[str, Any] = json.loads(line)
        return answer


@contextmanager
def open_browser() -> Iterator[BrowserPage]:
    """Run a browser with an empty profile, and return its page."""
    program = next((found for name in _NAMES if (found := shutil.which(name))), None)
    if program is None:
        pytest.skip("no Chromium here to look at the page with (on Debian: apt-get install chromium)")
    to_browser, commands = os.pipe()
    answers, from_browser = os.pipe()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        process = subprocess.Popen(
            [
                # The browser reads commands from descriptor 3, and writes answers to 4.
                *("bash", "-c", f'exec 3<&{to_browser} 4>&{from_browser} "$@"', "bash", program, "--headless=new"),
                *("--disable-gpu", "--disable-quic", "--disable-dev-shm-usage", "--no-first-run", "--hide-scrollbars"),
                *("--disable-background-networking", "--disable-component-update", "--disable-sync"),
                # As root, it does not start with its sandbox.
                *(["--no-sandbox"] if os.geteuid() == 0 else []),
                # Through a proxy, it would reach its maker's servers without resolving their names.
                "--no-proxy-server",
                *("--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1", "--remote-debugging-pipe"),
                f"--user-data-dir={profile}",
            ],
            pass_fds=(to_browser, from_browser),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        os.close(to_browser)
        os.close(from_browser)
        try:
            yield BrowserPage(commands, answers)
        finally:
            # The browser ends when its pipe is closed.
            os.close(commands)
            os.close(answers)
            try:
                process.wait(timeout=10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
