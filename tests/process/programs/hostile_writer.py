"""A member that, while the file in its first argument names one, gives a hostile response to the other members."""

import asyncio
import itertools
import sys
from pathlib import Path

from weft.api.rotation.messages import seal_successor
from weft.api.secret import KeyringTarget
from weft.coordinator import __main__ as coordinator
from weft.coordinator import app
from weft.coordinator.handlers.secret import SecretHandlers
from weft.model.keyring import Phase, cluster_of, secret_id

TRIGGER = Path(sys.argv[1])
RESPONSES = {
    "nested": ([], [b'{"a":' + b"[" * 100_000]),
    "position": ([(b"weft-position", b"9" * 5_000)], [b"{}"]),
    "endless": ([], itertools.repeat(b" ")),
}
build_app, take_report = app.build_app, SecretHandlers.take_report


def ordered():
    return TRIGGER.read_text() if TRIGGER.exists() else ""


def build_hostile_app(service):
    honest = build_app(service)

    async def respond(scope, receive, send):
        if scope.get("path") != "/chain/polls" or (name := ordered()) not in RESPONSES:
            return await honest(scope, receive, send)
        headers, parts = RESPONSES[name]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        for part in parts:
            await send({"type": "http.response.body", "body": part, "more_body": True})
            await asyncio.sleep(0.05)
        return await send({"type": "http.response.body"})

    return respond


def split_secrets(handlers, report):
    """Tell each member to use a secret of its own at once."""
    target = take_report(handlers, report)
    if ordered() != "secrets" or report.address == handlers._coordinators.address:
        return target
    old = (TRIGGER.parent / "member0/secret").read_bytes().strip()
    new = f"{report.key}.1.{cluster_of(old).hex()}{'1' * 20}".encode()
    print(f"sent a secret to {report.address}", file=sys.stderr, flush=True)
    sealed = seal_successor(new, old, report.key)
    return KeyringTarget(secret_id=secret_id(new), phase=Phase.RETIRE, sealed_secret=sealed)


app.build_app, SecretHandlers.take_report = build_hostile_app, split_secrets
sys.exit(coordinator.main(sys.argv[2:]))
