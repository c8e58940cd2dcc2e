"""Runs the test double as a process: `python -m weft.testing.celestia`.

Prints one line when it listens, which ends with a token for reading and writing. With `--file` it continues its earlier
chain. Tests set faults over HTTP: `POST /control {"latency_ms": 500, "status": null, ...}`.
"""

import argparse
import asyncio
import json
import os
import socket
import sys
from pathlib import Path
from typing import Any

from weft.api.server.asgi import Receive, Scope, Send
from weft.api.server.server import HttpServer, bind
from weft.config import join_address
from weft.testing.celestia.app import NodeDouble, mint_token
from weft.testing.celestia.chain import ChainDouble, Fate

CONTROL_BYTES_MAX = 65_536


class Controlled:
    """The test double with an additional route for tests."""

    def __init__(self, node: NodeDouble) -> None:
        self._node = node

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if scope["type"] != "http" or scope["path"] != "/control":
            await self._node(scope, receive, send)
            return
        body = b""
        while len(body) <= CONTROL_BYTES_MAX:
            message = await receive()
            body += message.get("body", b"")
            if not message.get("more_body"):
                break
        self._turn(json.loads(body))
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body", "body": b""})

    def _turn(self, knobs: dict[str, Any]) -> None:
        node = self._node
        node.latency_ms = int(knobs.get("latency_ms", node.latency_ms))
        node.is_syncing = bool(knobs.get("is_syncing", node.is_syncing))
        node.status = knobs.get("status", node.status)
        node.chain.fates.extend(Fate[name] for name in knobs.get("fates", ()))
        if "prune" in knobs:
            node.chain.prune(int(knobs["prune"]))


def main(arguments: list[str] | None = None) -> int:
    """Run the test double; returns the process's exit status."""
    flags = _parser().parse_args(arguments)
    secret = None if flags.skip_auth else bytes.fromhex(flags.secret) if flags.secret else os.urandom(32)
    with bind("127.0.0.1", flags.port, host_variable="--host", port_variable="--port") as listener:
        asyncio.run(_serve(flags, secret, listener))
    return 0


async def _serve(flags: argparse.Namespace, secret: bytes | None, listener: socket.socket) -> None:
    chain = ChainDouble(keep_blocks=flags.keep_blocks, file=flags.file)
    node = NodeDouble(chain, secret)
    url = f"http://{join_address('127.0.0.1', listener.getsockname()[1])}"
    token = "" if secret is None else f" {mint_token(secret, 'public', 'read', 'write')}"

    def announce() -> None:
        sys.stdout.write(f"celestia double listening on {url}{token}\n")
        sys.stdout.flush()

    blocks = asyncio.create_task(node.produce_blocks(flags.block_ms))
    try:
        await HttpServer(Controlled(node), announce, lambda: None).serve(sockets=[listener])
    finally:
        blocks.cancel()
        chain.close()


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="weft.testing.celestia", description="A double of a Celestia node.")
    parser.add_argument("--port", type=int, default=0, help="port to listen on, 0 for any (0)")
    parser.add_argument("--block-ms", type=int, default=200, help="how often a block is made (200)")
    parser.add_argument("--keep-blocks", type=int, help="keep only this many blocks")
    parser.add_argument("--file", type=Path, help="file for the chain, to continue it after a restart")
    parser.add_argument("--secret", help="the key that signs tokens, in hex; random by default")
    parser.add_argument("--skip-auth", action="store_true", help="accept requests without a token")
    return parser


if __name__ == "__main__":
    sys.exit(main())
