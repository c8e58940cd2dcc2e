"""Fails the strict plugin with pending requests, here and in a forked child, and checks what becomes of its rings."""

import mmap
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

from harness.net_plugins.strict import Action, StrictPlugin
from weft.dataplane.endpoint import Endpoint

RING_BYTES = 4 << 20
RETIRED_MAX = 16
CONTENT = b"\1" * RING_BYTES


def ring_bytes() -> tuple[int, int]:
    """The mapped and the resident bytes of all mappings that children do not inherit."""
    pattern = r"^Size: +(\d+).*?^Rss: +(\d+).*?^VmFlags:(.*?)$"
    mappings = re.findall(pattern, Path("/proc/self/smaps").read_text(), re.MULTILINE | re.DOTALL)
    rings = [(int(size) << 10, int(resident) << 10) for size, resident, flags in mappings if "dc" in flags.split()]
    return sum(size for size, _ in rings), sum(resident for _, resident in rings)


def read(plugin: StrictPlugin, failing_step: int | None) -> None:
    with (
        Endpoint.listen(secret=b"tests", transport="tcpx") as owner,
        Endpoint.listen(secret=b"tests", transport="tcpx") as caller,
    ):
        advert, into = owner.register(bytearray(CONTENT)).advertise(), bytearray(RING_BYTES)
        peer = caller.connect(owner.metadata)
        while not caller.status().peers[0].moved_bytes.get("tcpx"):
            peer.read_now(advert, bytearray(RING_BYTES))
        if failing_step is not None:
            plugin.arm(failing_step, Action.FAIL)
        peer.read_now(advert, into)
        assert into == CONTENT
        assert failing_step is None or plugin.disarm()


def fail_often(plugin: StrictPlugin) -> None:
    for number in range(2 * RETIRED_MAX):
        read(plugin, 2 + number % 8)
    assert ring_bytes() == (RETIRED_MAX * RING_BYTES, 0), ring_bytes()


def main() -> None:
    plugin = StrictPlugin(Path(os.environ["WEFT_NET_PLUGIN"]))
    read(plugin, None)
    assert ring_bytes() == (0, 0), ring_bytes()
    fail_often(plugin)
    if child := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    with Endpoint.listen(secret=b"tests", transport="tcpx") as endpoint:
        assert "before it forked" in str(endpoint.status().plugin_trouble), endpoint.status()
    # These take the addresses of the parent's rings.
    mappings = [mmap.mmap(-1, RING_BYTES) for _ in range(4 * RETIRED_MAX)]
    for mapping in mappings:
        mapping[0] = 7
    with tempfile.TemporaryDirectory() as folder:
        os.environ["WEFT_NET_PLUGIN"] = copy = str(shutil.copy(plugin.path, folder))
        fail_often(StrictPlugin(Path(copy)))
    assert all(mapping[0] == 7 for mapping in mappings)


if __name__ == "__main__":
    main()
