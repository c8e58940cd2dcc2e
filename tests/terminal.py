"""A real terminal, in tmux."""

import os
import secrets
import subprocess


class Terminal:
    """A terminal of 80 columns and 30 lines."""

    def __init__(self, command: str, **environment: str) -> None:
        self._name = f"weft-{secrets.token_hex(4)}"
        env = {name: text for name, text in os.environ.items() if not name.startswith("TMUX")}
        self._env = {**env, **environment, "TERM": "xterm-256color", "LC_ALL": "C.UTF-8"}
        self._run("new-session", "-d", "-x", "80", "-y", "30", command)

    @property
    def lines(self) -> list[str]:
        """What a person sees."""
        return self._run("capture-pane", "-p").splitlines()

    def press(self, key: str) -> None:
        """Type a key."""
        self._run("send-keys", key)

    def close(self) -> None:
        """End the terminal and what runs in it."""
        self._run("kill-server")

    def _run(self, *arguments: str) -> str:
        command = ["tmux", "-L", self._name, "-f", "/dev/null", *arguments]
        return subprocess.run(command, env=self._env, check=True, capture_output=True, text=True, timeout=10).stdout
