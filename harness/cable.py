"""A long cable between two network namespaces: `python -m harness.cable NAMESPACE NAMESPACE DELAY_MS`.

Each namespace gets a device `eth0`. What is sent into one leaves the other after the delay. The kernel's netem does
the same, but many kernels are built without it. Prints a line when both devices are there, and ends with its standard
input.
"""

import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque

_SET_NAME, _SET_OFFLOADS = 0x400454CA, 0x400454D0  # TUNSETIFF, TUNSETOFFLOAD
_ETHERNET, _NO_PREFIX, _OFFLOAD_HEADER = 0x0002, 0x1000, 0x4000  # IFF_TAP, IFF_NO_PI, IFF_VNET_HDR
_OFFLOADS = 0x1 | 0x2 | 0x4  # Frames may be as long as the kernel likes, and without checksums.
_FRAME_BYTES_MAX = 70_000
_UNDER_WAY_MAX = 4096
"""Frames in the cable. The device drops what comes while it is full."""


def _end(namespace: str) -> int:
    """Makes one end, and returns its file. That can be read only while the device is up."""
    file = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    request = struct.pack("16sH22x", b"weft-end%d", _ETHERNET | _NO_PREFIX | _OFFLOAD_HEADER)
    name = fcntl.ioctl(file, _SET_NAME, request)[:16].rstrip(b"\0").decode()
    fcntl.ioctl(file, _SET_OFFLOADS, _OFFLOADS)
    subprocess.run(["ip", "link", "set", name, "netns", namespace, "name", "eth0"], check=True)
    subprocess.run(["ip", "-n", namespace, "link", "set", "eth0", "up"], check=True)
    return file


def _carry(ends: tuple[int, int], delay_s: float) -> None:
    """Moves frames until standard input ends."""
    here, there = ends
    other = {here: there, there: here}
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        pause = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        sources = [sys.stdin.fileno(), *(ends if len(under_way) < _UNDER_WAY_MAX else ())]
        ready, _, _ = select.select(sources, [], [], pause)  # noqa: TID251 - `poll` rounds to milliseconds
        if sys.stdin.fileno() in ready:
            return
        due = time.monotonic() + delay_s
        under_way.extend((due, other[end], os.read(end, _FRAME_BYTES_MAX)) for end in ready)
        while under_way and under_way[0][0] <= time.monotonic():
            _, end, frame = under_way.popleft()
            os.write(end, frame)


def main() -> None:
    one, other, delay_ms = sys.argv[1:]
    ends = _end(one), _end(other)
    print("connected", flush=True)
    _carry(ends, float(delay_ms) / 1000)


if __name__ == "__main__":
    main()
