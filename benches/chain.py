"""Four members of a chain on loopback, and one coordinator with SQLite: `python -m benches.chain`. Needs `cometbft`.

Callers register objects at the writer over HTTP, without TLS. The runs of the two alternate, and each figure is the
median of five. All four members share this machine's CPUs and disk.
"""

import asyncio
import json
import secrets
import statistics
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

import uvloop

from harness.chain import RealChain
from harness.processes import cpu_s_of
from harness.servers import Coordinator
from weft.model.grant import http_token

RUNS, RUN_S, IDLE_S, CALLERS = 5, 3.0, 20.0, 512


async def write(url: str, token: str, callers: int) -> tuple[float, float]:
    """Returns the median latency in milliseconds, and the writes per second."""
    took_s: list[float] = []
    address, began_s = urlsplit(url), time.perf_counter()

    async def call() -> None:
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        while (sent_s := time.perf_counter()) < began_s + RUN_S:
            body = json.dumps({"hash": secrets.token_hex(32), "size": 1, "rf": 1})
            head = f"POST /object/register HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n"
            writer.write(f"{head}content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
            response = await reader.readuntil(b"}")
            assert response.startswith(b"HTTP/1.1 200"), response
            took_s.append(time.perf_counter() - sent_s)
        writer.close()

    await asyncio.gather(*(call() for _ in range(callers)))
    return 1_000 * statistics.median(took_s), len(took_s) / (time.perf_counter() - began_s)


def idle_shares(chain: RealChain) -> tuple[float, float]:
    """The share of a CPU that an average member's coordinator and its CometBFT use."""

    def used_s() -> tuple[float, float]:
        coordinators = sum(cpu_s_of(member.child.pid) for member in chain.members)
        return coordinators, sum(cpu_s_of(member.cometbft_pid() or 0) for member in chain.members)

    before = used_s()
    time.sleep(IDLE_S)
    coordinator, cometbft = (
        (now - was) / IDLE_S / len(chain.members) for was, now in zip(before, used_s(), strict=True)
    )
    return coordinator, cometbft


def main() -> None:
    """Print the figures."""
    with tempfile.TemporaryDirectory() as folder, RealChain(Path(folder)) as chain:
        chain.found()
        chain.start()
        coordinator, cometbft = idle_shares(chain)
        print(f"an idle member: {coordinator + cometbft:.1%} of a CPU, of which CometBFT {cometbft:.1%}")
        with Coordinator(Path(folder) / "alone", WEFT_SECRET=chain.secret) as alone:
            urls, token = (chain.writer().url, alone.url), http_token(chain.secret.encode())
            for callers, figure, unit in ((1, 0, "ms for a write"), (CALLERS, 1, "writes/s")):
                runs = [[uvloop.run(write(url, token, callers))[figure] for url in urls] for _ in range(RUNS)]
                of_chain, of_one = map(statistics.median, zip(*runs, strict=True))
                print(
                    f"{callers} callers, {unit}: chain {of_chain:,.1f}, SQLite {of_one:,.1f}: {of_chain / of_one:.2f}"
                )
        chain.agreed_state()


if __name__ == "__main__":
    main()
