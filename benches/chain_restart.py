"""A member's restart and disk space in a short and a long chain: `python -m benches.chain_restart`. Needs `cometbft`.

Each block has one small write. A restart lasts from the start of a killed member until it has committed a write that
needs its vote. The runs alternate, and each figure is the median of five. Making the long chain takes 20 minutes.
"""

import os
import signal
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from harness.chain import DEADLINE_S, RealChain
from harness.waiting import wait_until

RUNS, BLOCKS = 5, (1_000, 20_000)


def write(chain: RealChain) -> bool:
    """Register an object at the first member."""
    return chain.members[0].ask("/object/register", {"hash": os.urandom(32).hex(), "size": 1, "rf": 1}).is_success


def fill(chain: RealChain, blocks: int) -> None:
    """Commit so many blocks, and print what one member has on its disk."""
    chain.start()
    for _ in range(blocks):
        wait_until(lambda: write(chain), deadline_s=DEADLINE_S, describe_failure=chain.logs)
    files = [path for path in chain.members[0].directory.glob("chain/**/*") if path.is_file()]
    wal_bytes = sum(path.stat().st_size for path in files if path.parent.name == "cs.wal")
    rest_bytes = sum(path.stat().st_size for path in files) - wal_bytes
    print(
        f"{blocks:,} blocks: {rest_bytes / blocks / 1_024:.1f} KiB each, and {wal_bytes >> 20} MiB of log", flush=True
    )


def restart_s(chain: RealChain) -> float:
    """Restart the first member, while the last one is frozen."""
    chain.start()
    first, last = chain.members[0], chain.members[-1]
    first.kill()
    frozen = wait_until(last.cometbft_pid)
    assert frozen is not None
    os.kill(frozen, signal.SIGSTOP)
    began_s = time.perf_counter()
    first.start()
    wait_until(lambda: write(chain), deadline_s=DEADLINE_S, describe_failure=chain.logs)
    return time.perf_counter() - began_s


def stop(chain: RealChain) -> None:
    """Kill all members, so that the other chain has the machine."""
    for member in chain.members:
        member.kill()


def main() -> None:
    """Print the figures."""
    with ExitStack() as stack:
        took_s: dict[RealChain, list[float]] = {}
        for blocks in BLOCKS:
            chain = stack.enter_context(RealChain(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
            chain.found()
            fill(chain, blocks)
            stop(chain)
            took_s[chain] = []
        for _ in range(RUNS):
            for chain, runs in took_s.items():
                runs.append(restart_s(chain))
                stop(chain)
        short_s, long_s = map(statistics.median, took_s.values())
        print(f"restart: {short_s:.1f} s and {long_s:.1f} s: {long_s / short_s:.2f}")


if __name__ == "__main__":
    main()
