"""Runs a command with a coordinator and a lender of its own, which a private network namespace needs."""

import os
import secrets
import subprocess
import sys

from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

if __name__ == "__main__":
    settings = {"WEFT_SECRET": secrets.token_hex(32)}
    with Crew(settings, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        start_node(crew, "a", url, 128 << 20)
        sys.exit(subprocess.run(sys.argv[1:], env={**os.environ, **settings, COORDINATOR: url}, check=False).returncode)
