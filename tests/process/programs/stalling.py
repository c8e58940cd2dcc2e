"""Opens many connections that each stall in some way, until standard input ends.

Arguments: `http` or `wire`, a port, the number of connections, and for `wire` the cluster's id.
"""

import base64
import functools
import hmac
import itertools
import os
import resource
import select
import shlex
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import zlib
from contextlib import suppress
from pathlib import Path

from weft.model.grant import http_token

MIB = 1 << 20
SECRET = os.environ["WEFT_SECRET"].encode()
HANDSHAKE_KEY = hmac.digest(SECRET, b"weft/1 hello", "sha256")
ED25519_KEY_START = bytes.fromhex("302e020100300506032b657004220420")  # PKCS #8
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE


def head(line, *headers):
    lines = [f"{line} HTTP/1.1", "host: localhost", f"authorization: Bearer {http_token(SECRET)}", *headers]
    return "".join(f"{one}\r\n" for one in lines).encode()


HTTP_STALLS = (
    head("POST /scheduler/config", f"content-length: {MIB}", "") + b" " * (MIB - 1),
    head("POST /scheduler/config", f"content-length: {100 * MIB}", "") + b" " * (2 * MIB),
    head("GET /health", "x: " + "x" * 60_000),
    head("GET /health", *["x:"] * 15_000),
    head("GET /openapi.json", "") * 60,
    head("GET /health", "") * 2_000,
    head("POST /nowhere?" + "x" * 60_000, "content-length: 190000", "") + bytes(190_000),
    head("GET /openapi.json", "connection: close", ""),
    head("GET /nodes?at_least=999999", "x: " + "x" * 60_000, ""),
)


def stall_http(connection, number):
    if number % 2:
        connection = TLS.wrap_socket(connection)
    return connection, HTTP_STALLS[number % len(HTTP_STALLS)]


def frame(kind, length, tag):
    start = struct.pack("<4sBBHHHIQQQQQI", b"WEFT", 1, kind, 0, 0, 0, 0, 1, 0, 0, length, tag, 0)
    return start + struct.pack("<I", zlib.crc32(start))


def shake_hands(connection):
    def exchange(tag, payload):
        connection.sendall(frame(1, len(payload), tag) + payload)
        with connection.makefile("rb") as answers:
            return answers.read(struct.unpack_from("<Q", answers.read(64), 40)[0])

    hello = bytes.fromhex(sys.argv[4]) + os.urandom(32) + struct.pack("<Q", 7) + b"stalling"
    theirs = exchange(1, hello)
    proved = b"weft hello 1 client" + struct.pack("<Q", len(hello)) + hello + theirs[:32] + theirs[64:]
    exchange(3, hmac.digest(HANDSHAKE_KEY, proved, "sha256"))


@functools.cache
def member_tls():
    """With a certificate that is derived from the secret, as docs/internals/wire.md describes."""
    extensions = "-addext subjectAltName=DNS:member.weft.invalid -addext basicConstraints=CA:FALSE"
    with tempfile.TemporaryDirectory() as folder:
        for name, purpose in {"ca": b"authority", "member": b"holder"}.items():
            seed = hmac.digest(HANDSHAKE_KEY, b"weft/1 tls %s member.weft.invalid" % purpose, "sha256")
            key = base64.b64encode(ED25519_KEY_START + seed).decode()
            Path(folder, f"{name}.key").write_text(f"-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n")
        for arguments in (
            "-key ca.key -subj '/CN=Weft cluster secret' -out ca.pem",
            f"-key member.key -subj /CN=member -CA ca.pem -CAkey ca.key -out member.pem {extensions}",
        ):
            subprocess.run(["openssl", "req", "-x509", *shlex.split(arguments)], cwd=folder, check=True)
        TLS.load_cert_chain(f"{folder}/member.pem", f"{folder}/member.key")
    return TLS


MESSAGE = frame(5, 8 * MIB, 99) + bytes(8 * MIB - 1)


def stall_wire(connection, number):
    if os.environ["WEFT_ENCRYPTION"] == "on":
        connection.sendall(frame(1, 0, 4))
        connection = member_tls().wrap_socket(connection)
    shake_hands(connection)
    return connection, MESSAGE if number % 8 else frame(5, 1 << 30, 99)


def main():
    stall, port, count = {"http": stall_http, "wire": stall_wire}[sys.argv[1]], int(sys.argv[2]), int(sys.argv[3])
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    unsent = {}

    def send_some():
        for connection, rest in list(unsent.items()):
            try:
                while rest:
                    unsent[connection] = rest = rest[connection.send(rest[: 256 << 10]) :]
            except BlockingIOError, ssl.SSLWantWriteError:
                pass
            except OSError:
                unsent[connection] = b""

    for number in range(count):
        with suppress(OSError, struct.error):
            connection = socket.create_connection(("127.0.0.1", port), 60)
            # Otherwise this side's kernel would hold gigabytes.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
            connection, request = stall(connection, number)
            connection.setblocking(False)
            unsent[connection] = memoryview(request)
        if number % 64 == 0:
            send_some()
    for number in itertools.count():
        send_some()
        if number == 50:
            print("stalled", len(unsent), flush=True)
        if select.select([sys.stdin], [], [], 0.02)[0]:  # noqa: TID251 - descriptor 0
            return


main()
