"""What the standard library offers in place of Weft: a `multiprocessing` manager and an HTTP server."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.managers import SyncManager

import numpy as np


class _Json(BaseHTTPRequestHandler):
    """`GET /N` returns a list of N small records."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        body = b"[%s]" % b",".join([b'{"name": "folder/file", "size": 1000}'] * int(self.path[1:]))
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def _serve_json() -> list[int]:
    server = ThreadingHTTPServer(("127.0.0.1", 0), _Json)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return [server.server_port]


class Manager(SyncManager):
    """Also has `zeros(shape, dtype)` for an array, and `serve_json()`, whose only item is the HTTP server's port.

    It listens on a UNIX socket. Over TCP, Nagle's algorithm would delay each of its larger replies by 40 ms.
    """


Manager.register("zeros", np.zeros, exposed=("__getitem__", "__setitem__", "sum"))
Manager.register("serve_json", _serve_json, exposed=("pop",))
