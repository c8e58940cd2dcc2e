"""A source on a host of its own. Servers run in network namespaces that have no route out."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.clusters import DEADLINE_S, Host, reply
from weft.cli.demo.crew import Child

S3_PORT, _SFTP_PORT = 8333, 2222
BUCKET = "data"
_CREDENTIALS = {"AWS_ACCESS_KEY_ID": "weft", "AWS_SECRET_ACCESS_KEY": "a secret for tests"}


def s3_settings(address: str) -> dict[str, str]:
    """The environment of a client."""
    return _CREDENTIALS | {"AWS_ENDPOINT_URL": f"http://{address}:{S3_PORT}", "AWS_EC2_METADATA_DISABLED": "true"}


def serve_s3(host: Host, address: str, folder: Path) -> None:
    """Start a server whose bucket has the files of a folder."""
    (stored := host.folder / "s3").mkdir()
    options = (f"-dir={stored}", f"-ip={address}", "-s3", f"-s3.port={S3_PORT}", "-master.volumeSizeLimitMB=1024")
    host.run("s3", "weed", "server", *options, environment=_CREDENTIALS)
    worker = start_worker(host, s3_settings(address))
    ask(worker, "upload", str(folder))
    worker.end()


def serve_sftp(host: Host) -> Path:
    """Start a server, and return the log of its requests."""
    log = host.folder / "sftp.log"
    server = f"SYSTEM:/usr/lib/openssh/sftp-server -R -e -l DEBUG3 2>>{log}"
    listener = host.run("sftp", "socat", "-d", "-d", "-lf/dev/stdout", f"TCP-LISTEN:{_SFTP_PORT},fork,nodelay", server)
    listener.line_with("listening on", DEADLINE_S)
    return log


@contextmanager
def sshfs(host: Host, address: str, folder: Path) -> Iterator[Path]:
    """A host's own mount of the server's folder."""
    (mounted := host.folder / "sshfs").mkdir()
    options = f"ro,directport={_SFTP_PORT},dir_cache=no"
    subprocess.run(
        entered(host, "sshfs", "-o", options, f"{address}:{folder}", str(mounted)), check=True, timeout=DEADLINE_S
    )
    try:
        yield mounted
    finally:
        subprocess.run(["umount", "--lazy", mounted], check=True, timeout=DEADLINE_S)


def entered(host: Host, *command: str) -> list[str]:
    """A command in a host's network, whose mounts the other processes see."""
    return ["nsenter", f"--net=/run/netns/{host.machine.namespace}", *command] if host.machine else [*command]


def start_worker(host: Host, environment: dict[str, str] | None = None) -> Child:
    """A process for `ask`."""
    worker = host.start("worker", "-m", "harness.datasets.worker", environment=environment or {})
    reply(worker)
    return worker


def ask(worker: Child, *call: object) -> dict[str, float]:
    """Call a function of `worker.py`."""
    worker.say(json.dumps(call))
    return reply(worker)
