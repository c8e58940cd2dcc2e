"""A coordinator and lenders on one machine of the link: `python -m benches.links.lender ADDRESS MIB COUNT`.

Prints the coordinator's URL, and ends with its standard input.
"""

import os
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from benches.rounds import beside
from harness import network
from weft.cli.demo.cluster import OWN_SETTINGS, start_coordinator, start_node
from weft.cli.demo.crew import Crew


@contextmanager
def lenders(mib: int, count: int = 1) -> Iterator[dict[str, str]]:
    """Starts lenders of this size each on their machine, and returns the environment of programs on the other."""
    secret = secrets.token_hex(32)
    program = (sys.executable, "-m", "benches.links.lender", network.LENDER_ADDRESS, str(mib), str(count))
    with beside(network.on(network.LENDER, *program), {"WEFT_SECRET": secret}) as url:
        yield {"WEFT_COORDINATOR": url, "WEFT_SECRET": secret}


def main() -> None:
    address, mib, count = sys.argv[1:]
    settings = {"WEFT_SECRET": os.environ["WEFT_SECRET"], "WEFT_MIGRATE": "off"}
    with Crew(settings, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew, host=address)
        for number in range(int(count)):
            start_node(crew, f"lender{number}", url, int(mib) << 20, host=address)
        print(url, flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main()
