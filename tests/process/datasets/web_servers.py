"""nginx on loopback, in front of a folder and of an S3 server. It fails on request."""

import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from harness.waiting import wait_until

FAILURES = (403, 429, 503, 444)
"""With 444, nginx closes the connection without a response."""
_VARIANTS = {
    "plain": "",
    "no-etag": "etag off;",
    "no-ranges": "max_ranges 0;",
    "no-validator": 'etag off; add_header Last-Modified "";',
    "no-size": "ssi on; ssi_types *;",
    "gzip": "gzip_static always;",
    "signed": 'if ($arg_sig != "hunter2") { return 403; } if ($request_method = HEAD) { return 403; }',
}


@dataclass(frozen=True)
class Nginx:
    """Serves `files` at `url/VARIANT/`. At `url/tenant/`, the header `Tenant` selects a subfolder."""

    url: str
    folder: Path

    @property
    def files(self) -> Path:
        return self.folder / "files"

    @contextmanager
    def failing(self, status: int) -> Iterator[None]:
        (flag := self.folder / str(status)).touch()
        try:
            yield
        finally:
            flag.unlink()

    def sent_bytes(self) -> int:
        """The size of all bodies so far."""
        httpx.head(f"{self.url}/plain/", trust_env=False)  # Its one thread has then logged all earlier responses.
        return sum(map(int, (self.folder / "access.log").read_text().split()))


@contextmanager
def run_nginx(program: str, upstream: str | None = None) -> Iterator[Nginx]:
    with tempfile.TemporaryDirectory() as name, socket.socket() as reserved:
        # While this socket is bound, the kernel assigns its port to no other process.
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        (server := Nginx(f"http://{address}", Path(name))).files.mkdir()
        rules = [f"{kind}_temp_path {name}/temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")]
        rules += [f"server {{ listen {address}; autoindex on; client_max_body_size 0;"]
        rules += [f"if (-f {name}/{status}) {{ return {status}; }}" for status in FAILURES]
        rules += [f"location /{one}/ {{ alias {server.files}/; {rule} }}" for one, rule in _VARIANTS.items()]
        rules += [f"location /tenant/ {{ alias {server.files}/$http_tenant/; }}"]
        rules += [f"location / {{ proxy_pass {upstream}; }}"] if upstream else []
        Path(name, "conf").write_text(
            f"daemon off; master_process off; pid {name}/pid; events {{}} http {{ log_format sizes $body_bytes_sent;"
            f"access_log {name}/access.log sizes; {' '.join(rules)} }} }}"
        )
        with subprocess.Popen([program, "-e", f"{name}/errors", "-c", f"{name}/conf"]) as process:
            try:
                wait_until(Path(name, "pid").exists, describe_failure=Path(name, "errors").read_text)
                yield server
            finally:
                process.kill()
