"""The demo's child process that is killed: it touches a page of a dead lender.

Run as `python -m weft.cli.demo.toucher REGION OFFSET`. It attaches the region, prints `attached`, waits for a line on
its input, and reads the byte. The pager then prints the reason and the process gets SIGBUS; the byte must never be
printed.
"""

import sys

from weft.client.cluster import connect


def main() -> None:
    """Touch the byte given on the command line after it has read a line."""
    name, offset = sys.argv[1], int(sys.argv[2])
    with connect() as cluster, cluster.region(name).attach("read") as memory, memory.buffer as buffer:
        print("attached", flush=True)  # noqa: T201 - the demo waits for this line
        sys.stdin.readline()
        print(f"the byte is {buffer[offset]}", flush=True)  # noqa: T201 - must never be seen


if __name__ == "__main__":
    main()
