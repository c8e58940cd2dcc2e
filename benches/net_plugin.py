"""`make bench-plugin`: the transport `tcpx`, compared with a C program that drives the same plugin.

Both move the same buffers between two processes. The floor checks no grant, and lets the plugin access them directly.
"""

import json
import sys
import time
from collections import deque
from dataclasses import asdict
from functools import partial

from benches.rounds import Row, Sample, beside, end_run, floor_program, heading, in_turn, weft_program
from weft.dataplane.endpoint import Advert, Endpoint
from weft.dataplane.transfer import Transfer
from weft.model.constants import MIB

SECRET = b"benchmarks"
MOVED_BYTES = 1024 * MIB
IDLE_S = 2


def own(size_bytes: int) -> None:
    with Endpoint.listen(secret=SECRET, transport="tcpx") as endpoint:
        advert = endpoint.register(bytearray(b"\7") * size_bytes).advertise()
        print(endpoint.metadata.hex(), advert.encode().hex(), flush=True)
        sys.stdin.read()


def measure(operation: str, size_bytes: int, count: int, window: int) -> Sample:
    """Keep `window` transfers in flight, each with a buffer of its own. A window of 1 uses blocking calls."""
    owner = [sys.executable, "-m", "benches.net_plugin", "own", str(window * size_bytes)]
    with beside(owner) as line, Endpoint.listen(secret=SECRET, transport="tcpx") as endpoint:
        metadata, encoded = map(bytes.fromhex, line.split())
        peer, advert = endpoint.connect(metadata), Advert(encoded)
        buffers = [bytearray(b"\1" if operation == "read" else b"\7") * size_bytes for _ in range(window)]
        blocking, posting = (peer.read_now, peer.read) if operation == "read" else (peer.write_now, peer.write)

        def run() -> None:
            in_flight: deque[Transfer] = deque()
            for number in range(count):
                if window == 1:
                    blocking(advert, buffers[0])
                    continue
                if len(in_flight) == window:
                    in_flight.popleft().wait()
                in_flight.append(posting(advert, buffers[number % window], offset=number % window * size_bytes))
            for transfer in in_flight:
                transfer.wait()

        run()
        before, began = endpoint.status().peers[0], time.perf_counter()
        run()
        took, after = time.perf_counter() - began, endpoint.status().peers[0]
        carried = after.moved_bytes.get("tcpx", 0) - before.moved_bytes.get("tcpx", 0)
        if carried != count * size_bytes or any(buffer.count(7) != size_bytes for buffer in buffers):
            raise SystemExit(f"the plugin did not carry the bytes: {after}")
        used = time.process_time()
        time.sleep(IDLE_S if operation == "write" and count == 1 else 0)
        return {"gb_per_s": carried / took / 1e9, "idle_cpu_ms": (time.process_time() - used) * 1e3}


def main() -> None:
    heading("transfers through a network plugin")
    rows = []
    for size_bytes, window in ((MIB, 8), (8 * MIB, 2), (64 * MIB, 2), (MIB, 1), (8 * MIB, 1), (64 * MIB, 1)):
        arguments = size_bytes, MOVED_BYTES // size_bytes, window
        for operation in ("read", "write"):
            row = Row(f"{operation} {size_bytes // MIB} MiB, {window} at a time", "GB/s", "≥ 0.80")
            weft = partial(weft_program, "net_plugin", operation, *arguments)
            rows += in_turn({"gb_per_s": row}, partial(floor_program, "plugin", *arguments), weft)
    idle_ms = weft_program("net_plugin", "write", MIB, 1, 1)["idle_cpu_ms"]
    print(f"An idle endpoint used {idle_ms:.2f} ms of CPU time in {IDLE_S} s.")
    missed = [row.name for row in rows if not row.kept]
    end_run("net_plugin.json", {"rows": [asdict(row) for row in rows], "idle_cpu_ms": idle_ms}, missed)


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            main()
        case ["own", size]:
            own(int(size))
        case [operation, *numbers]:
            print(json.dumps(measure(operation, *map(int, numbers))))
