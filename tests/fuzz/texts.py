"""Names, numbers and addresses, as arguments and requests give them."""

import os
from collections.abc import Callable
from functools import partial

from tests.fuzz.running import Parser
from weft.api.client.call import ApiCall, as_request
from weft.api.cluster import parse_address
from weft.config import addresses, announcement, chain, credentials, join_text, reading
from weft.coordinator.handlers.events import parse_cursor
from weft.frontends.guest.qemu_arguments import memory_bytes
from weft.frontends.guest.regions import process_of
from weft.jobs.slurm.allocation import expand_counts, expand_hosts
from weft.jobs.slurm.mounts import parse_mount
from weft.model import ids, keyring
from weft.model.celestia_namespace import parse_namespace
from weft.model.endpoint import parse_gid
from weft.model.engine_pool import parse_device_mask
from weft.model.escaping import printable
from weft.model.journal_address import parse_journal
from weft.model.object import parse_object_hash
from weft.model.object_name import parse_object_name
from weft.model.signing_keys import parse_public_key
from weft.model.sizes import parse_size
from weft.model.url_redaction import redact

_URLS = ("https://ada:pw@example.org:8080/weft?sig=1", "[::1]:8080", "10.0.0.1:80")
_TEXTS: dict[str, tuple[Callable[[str], object], tuple[str, ...]]] = {
    "size": (parse_size, ("1.5GiB", "1e9", "1_000 mb")),
    "node id": (ids.parse_node_id, ("ada-1", "7")),
    "region name": (ids.parse_region_name, ("jobs/7/heap",)),
    "request id": (ids.parse_request_id, ("a:1",)),
    "incarnation": (ids.parse_incarnation, ("00000000000000a1",)),
    "object name": (parse_object_name, ("data/train.parquet",)),
    "object hash": (parse_object_hash, ("ab" * 32,)),
    "page address": (parse_address, ("4096", "0x1000")),
    "log cursor": (parse_cursor, ("17.2",)),
    "gid": (parse_gid, ("fe80::a00:27ff:fe00:0", "0x" + "ab" * 16)),
    "namespace": (parse_namespace, ("00" * 19 + "ab" * 10,)),
    "public key": (parse_public_key, ("ab" * 32,)),
    "device mask": (parse_device_mask, ("GPU0, 1",)),
    "rotated secret": (lambda text: keyring.serial_of(os.fsencode(text)), (f"{'ab' * 32}.2.{'cd' * 26}",)),
    "web addresses": (partial(addresses.parse_web_addresses, name="X"), (*_URLS, "a:1, b:2")),
    "host and port": (partial(addresses.split_address, variable="X"), _URLS[1:]),
    "host": (partial(addresses.resolve_host, variable="X"), ("127.0.0.1", "[::1]")),
    "redaction": (redact, (*_URLS, "cannot reach 's3://key:a/b@bucket/x?v=1': {'Authorization': 'Basic x'}")),
    "journal": (
        lambda text: parse_journal(reading.text_of({"X": text}, "X"), "X"),
        ("sqlite", "nats://u:p@a:4222,b/weft?replicas=3&monitor=a:8222", "postgres://u:p@a:1,b/db?schema=weft"),
    ),
    "invitation": (join_text.parse_invitation, ("weft up --join s@ada:80 --lend 1G", "<weft-hex:6162@https://a/b>.")),
    "chain member": (chain.parse_member, (f"{'ab' * 32}@ada:8080,26656",)),
    "announcement": (
        lambda text: announcement.read_announcement({"node": "a", "at": text, "nonce": "1", "proof": "2"}),
        ("10.0.0.1:80 [::1]:80",),
    ),
    "tokens": (partial(credentials.split_tokens, variable="X"), ('"abc", def',)),
    "path": (partial(reading.parse_path, name="X"), ("~/weft", "~root/weft")),
    "pasted text": (reading.clean, ("\ufeff “a” \r\n",)),
    "terminal text": (printable, ("a\x1b[2Jb",)),
    "Slurm hosts": (lambda text: list(expand_hosts(text)), ("ada,rack[1-2]n[08-10,12]",)),
    "Slurm counts": (expand_counts, ("4(x2),1",)),
    "mount": (parse_mount, ("~/data:/tmp/data", "s3://bucket/a:data")),
    "QEMU arguments": (lambda text: memory_bytes(text.split(" ")), ("-m 512 -smp 2", "-m size=1G")),
    "holder": (process_of, ("ada:guest-4711",)),
    "request": (
        lambda text: as_request(ApiCall(operation="place_key", reply=dict, path={"hash": text}, body=text), "1"),
        ("a/b",),
    ),
}


def parsers() -> list[Parser]:
    return [
        Parser(name, partial(_as_argument, parse), [seed.encode() for seed in seeds])
        for name, (parse, seeds) in _TEXTS.items()
    ]


def _as_argument(parse: Callable[[str], object], content: bytes) -> object:
    return parse(os.fsdecode(content.replace(b"\0", b"")))
