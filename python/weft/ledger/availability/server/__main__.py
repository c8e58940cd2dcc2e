"""Runs a witness: `python -m weft.ledger.availability.server emergency` or `… validator`.

Prints one line when it listens. A validator's line ends with `#` and its public key, as QUORUM_VALIDATORS needs it.
Exits with 0 after SIGTERM, 2 for wrong settings, 1 for other errors.
"""

import argparse
import asyncio
import gc
import logging
import os
import socket
import sys

if __name__ == "__main__":
    gc.disable()  # Imports leave no garbage, and looking for it takes a fifth of their time.

import uvloop

from weft.api.server import Gate
from weft.api.server.server import HttpServer, bind
from weft.config import join_address, own_names
from weft.config.witness import WitnessSettings, read_witness_settings
from weft.ledger.availability.server.blob_log import BlobLog
from weft.ledger.availability.server.blob_store import BlobStore
from weft.ledger.availability.server.key import open_key
from weft.ledger.availability.server.service import Witness
from weft.model.errors import Misconfigured, WeftError
from weft.model.escaping import printable
from weft.runtime.output import ignore_output_errors
from weft.runtime.private_process import create_only_private_files, forbid_core_dumps
from weft.runtime.system_clock import SystemClock, SystemRandom
from weft.runtime.telemetry import Log, LogBridge

PORTS = {"emergency": 8_090, "validator": 8_091}


def main(arguments: list[str] | None = None) -> int:
    """Run a witness; returns the process's exit status."""
    flags = _parser().parse_args(arguments)
    log = Log(sys.stderr, SystemClock().now_ms, process=f"witness {flags.kind}", pid=os.getpid())
    logging.basicConfig(handlers=[LogBridge(log)], level=logging.WARNING)
    try:
        settings = read_witness_settings(
            os.environ,
            host=flags.host,
            port=PORTS[flags.kind] if flags.port is None else flags.port,
            directory=flags.data,
            name=flags.name or socket.gethostname(),
        )
        with (
            bind(settings.host, settings.port, host_variable="--host", port_variable="--port") as listener,
            asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        ):
            runner.run(_serve(flags.kind, settings, listener, log))
    except WeftError as error:
        sys.stderr.write(f"weft witness {flags.kind}: {printable(str(error))}\n")
        return 2 if isinstance(error, Misconfigured) else 1
    return 0


async def _serve(kind: str, settings: WitnessSettings, listener: socket.socket, log: Log) -> None:
    blobs = BlobLog(settings.directory)
    if blobs.torn_bytes:
        log.warning(
            "the log ended with an incomplete record, which was moved to a separate file", size_bytes=blobs.torn_bytes
        )
    for begin, end in blobs.damaged_spans:
        log.warning("a part of the log is damaged", offset=begin, size_bytes=end - begin)
    store = BlobStore(blobs)
    random = SystemRandom()
    key = open_key(settings.directory, random) if kind == "validator" else None
    gate = Gate(settings.tokens, trusts_own_user=not settings.tokens)
    witness = Witness(store, gate, random, log, key=key, name=settings.name, host_names=own_names(settings.host))
    url = f"http://{join_address(settings.host, listener.getsockname()[1])}"
    mark = f"#{key.public.hex()}" if key is not None else ""

    def announce() -> None:
        sys.stdout.write(f"weft witness {kind} listening on {url}{mark}\n")
        sys.stdout.flush()

    try:
        await HttpServer(witness.app, announce, lambda: None).serve(sockets=[listener])
    finally:
        await store.close()
        log.info("stopped")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="weft witness", description="Store a copy of the event log.")
    kinds = parser.add_subparsers(dest="kind", required=True)
    for kind, what in (
        ("emergency", "Stores a coordinator's blobs when no other layer accepts them (EMERGENCY_DA_URL)."),
        ("validator", "Stores blobs and signs for them (QUORUM_VALIDATORS)."),
    ):
        one = kinds.add_parser(kind, help=what, description=what)
        one.add_argument("--data", required=True, help="the directory for the blobs")
        one.add_argument("--host", default="127.0.0.1", help="address to listen on (127.0.0.1)")
        one.add_argument("--port", type=int, help=f"port to listen on, 0 for any ({PORTS[kind]})")
        one.add_argument("--name", help="its name, which a validator's signatures include (the hostname)")
    return parser


if __name__ == "__main__":
    gc.freeze()  # The collector need not walk through the imported modules again, now or at the end.
    gc.enable()
    ignore_output_errors()
    forbid_core_dumps()
    create_only_private_files()
    sys.exit(main())
