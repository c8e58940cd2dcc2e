"""Prints where another user of this machine finds any of the words on standard input, with the word.

Arguments: a folder, and the processes to look at.
"""

import encodings.idna  # noqa: F401 - the other user may be unable to read this Python.
import http.client
import os
import sys
from contextlib import suppress
from pathlib import Path

OTHER = 65_534
ROUTES = ("/health", "/ready", "/", "/metrics", "/overview", "/regions", "/cluster", "/nodes", "/v2/nodes", "/events")


def readable(processes):
    files = [Path(folder, name) for folder, _, names in os.walk(".") for name in names]
    for process in processes:
        files += [Path(f"/proc/{process}/{name}") for name in ("cmdline", "environ")]
    for path in files:
        with suppress(OSError):
            if path.is_file():
                yield str(path), path.read_bytes()
    for route in ROUTES:
        connection = http.client.HTTPConnection("127.0.0.1", 8080, timeout=30)
        connection.request("GET", route, headers={"accept": "text/plain"})
        yield route, connection.getresponse().read()


words = sys.stdin.read().split()
os.chdir(sys.argv[1])
os.setgroups([])
os.setgid(OTHER)
os.setuid(OTHER)
for location, content in readable(sys.argv[2:]):
    for word in words:
        if word.encode() in content:
            print(location, word)
