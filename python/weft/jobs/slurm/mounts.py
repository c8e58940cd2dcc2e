"""`weft job --mount`: each node's lender also serves the mounts, so that they end with the job."""

import os
from contextlib import ExitStack, suppress
from pathlib import Path

from nacl.encoding import RawEncoder
from nacl.hash import blake2b
from nacl.secret import SecretBox

from weft import config
from weft.client.datasets.dataset import DEFAULT_CACHE
from weft.frontends.mount import mount_source
from weft.frontends.mount.obstacles import find_mount_obstacle
from weft.frontends.mount.sources import open_dataset, source_errors
from weft.model.url_redaction import redact
from weft.runtime.command_failed import CommandFailed


def parse_mount(text: str) -> str:
    """`SOURCE:FOLDER` with absolute paths. Raises CommandFailed or Misconfigured."""
    source, _, folder = text.rpartition(":")
    if not source or not folder or folder.startswith("//") or ("://" in source and "@" in folder.partition("/")[0]):
        raise CommandFailed(
            f"--mount {redact(text)} is not SOURCE:FOLDER; an example is --mount /nfs/imagenet:/tmp/data"
        )
    source = source if "://" in source else str(config.parse_path(source, "--mount").absolute())
    return f"{source}:{config.parse_path(folder, '--mount').absolute()}"


def seal_mount(text: str, secret: bytes) -> str:
    """A mount as an argument for the lenders. Its URL may have a password, and anyone can read srun's arguments."""
    return _box(secret).encrypt(os.fsencode(text)).hex()


def unseal_mount(sealed: str, secret: bytes) -> str:
    """The inverse of `seal_mount`."""
    return os.fsdecode(_box(secret).decrypt(bytes.fromhex(sealed)))


def mount_until(stack: ExitStack, text: str, coordinator: str, ttl: float, immutable: bool) -> None:
    """Mount the result of `parse_mount` until the stack closes, and create the folder. Raises CommandFailed."""
    source, _, folder = text.rpartition(":")
    if (obstacle := find_mount_obstacle()) is not None:
        raise CommandFailed(f"--mount does not work here: {obstacle}; `weftcache::` URLs need no FUSE")
    with suppress(OSError):  # Mounting reports the cause, or frees the folder from a killed job's mount.
        Path(folder).mkdir(parents=True, exist_ok=True)
    with source_errors(source):
        dataset, root = open_dataset(source, coordinator, DEFAULT_CACHE, ttl, immutable)
        stack.enter_context(mount_source(dataset, root, folder))


def _box(secret: bytes) -> SecretBox:
    return SecretBox(blake2b(secret, SecretBox.KEY_SIZE, person=b"weft job mounts", encoder=RawEncoder))
