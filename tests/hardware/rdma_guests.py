"""Runs the tests over real verbs in guests whose kernel has RDMA over Ethernet in software (`make test-rdma`).

    python -m tests.hardware.rdma_guests [PROGRAM ...]

First one guest runs the programs, which are Rust tests whose two ends share a device. Then two guests run
`two_machines.py`. The cable between them is a Unix socket. RDMA has a network interface of its own on it, which can be
removed.
"""

import shlex
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from harness.guests.emulated_machine import ENDED, start_guest, without_escapes

MODULES = ("virtio_net", "macvlan", "rdma_rxe", "ib_uverbs", "crc32_generic")
DEADLINE_S = 1_200
"""For the guests of one run. With two idle CPUs, they take a fifth of it."""


def run_guests(commands: Sequence[str], cpus: int = 2) -> bool:
    """Run each command on a machine of its own, and return whether all ended with 0."""
    guests: list[subprocess.Popen[str]] = []
    endings: list[str] = []
    ends_s = time.monotonic() + DEADLINE_S

    def show(number: int, guest: "subprocess.Popen[str]") -> None:
        for line in guest.stdout or ():
            if text := without_escapes(line):
                print(f"  {number}| {text}", flush=True)
            if ENDED in line:
                endings.append(line.split()[-1])

    with tempfile.TemporaryDirectory() as name:
        cable, readers = Path(name, "cable"), []
        try:
            for number, command in enumerate(commands, start=1):
                while number > 1 and not cable.exists() and guests[0].poll() is None and time.monotonic() < ends_s:
                    time.sleep(0.05)
                flags = [
                    "-netdev",
                    f"stream,id=cable,server={'off' if guests else 'on'},addr.type=unix,addr.path={cable}",
                ]
                flags += ["-device", f"virtio-net-pci,netdev=cable,mac=52:54:00:77:00:0{number},romfile="]
                script = f"""
                    ip addr add 10.77.0.{number}/24 dev eth0; ip link set eth0 mtu 4200 up
                    echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore  # Or eth0 would answer for the adapter.
                    ip link add adapter link eth0 type macvlan mode bridge
                    ip addr add 10.78.0.{number}/24 dev adapter; ip link set adapter up
                    rdma link add rxe0 type rxe netdev adapter; ulimit -l unlimited
                    {command}"""
                folder = Path(name, str(number))
                guests.append(
                    start_guest(
                        script, folder, modules=MODULES, cpus=cpus // len(commands), memory_mib=768, qemu_flags=flags
                    )
                )
                readers.append(threading.Thread(target=show, args=(number, guests[-1])))
                readers[-1].start()
            # A machine whose partner has failed would wait for it until the deadline.
            while any(map(threading.Thread.is_alive, readers)) and set(endings) <= {"0"} and time.monotonic() < ends_s:
                time.sleep(0.2)
        finally:
            for guest in guests:
                guest.kill()
                guest.wait()
    return endings == ["0"] * len(commands)


def main(programs: Sequence[str]) -> int:
    runs = [["; ".join(f"WEFT_RDMA_REQUIRED=1 {shlex.quote(program)}" for program in programs)]] if programs else []
    runs.append([f"{shlex.quote(sys.executable)} -u -m tests.hardware.two_machines {number}" for number in (1, 2)])
    for commands in runs:
        began_s = time.monotonic()
        has_passed = run_guests(commands)
        print(
            f"weft: {len(commands)} guests {'passed' if has_passed else 'FAILED'} in {time.monotonic() - began_s:.0f} s"
        )
        if not has_passed:
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
