"""Settings files, handoff files and receipts."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from tests.fuzz.running import Parser
from tests.test_engine_files import HANDOFF
from tests.test_receipt_files import FIRST_KEY, committee_of, receipts_of
from weft import config
from weft.api.engine_nodes import pool_to_body
from weft.cli import receipt
from weft.config import chain, credentials, keyring_file
from weft.config.machine_key import KEY_FILE, read_machine_key
from weft.ledger.cometbft.home import peer_address
from weft.ledger.receipts.verification import verify_receipt
from weft.model.chain import Chain, ChainMember
from weft.model.keyring import Keyring
from weft.model.receipt_file import SignedReceipt
from weft.runtime.engines.handoff_files import EnginePools, HandoffDirectory, process_is_alive

_SECRET = b"7b" * 32


def parsers() -> list[Parser]:
    here, encode = Path.cwd(), msgspec.json.encode
    members = tuple(ChainMember(key=f"{number:064x}", address=f"http://c{number}:8080") for number in range(4))
    founded = Chain(founded_ms=1, is_encrypted=True, members=members, position=1, snapshot=b"state")
    signed = receipts_of(FIRST_KEY, committee_of(FIRST_KEY))[2]
    return [
        _file("machine.json", lambda _: config.read_machine(here).url, b'{"coordinator":"http://a:1","port":80}'),
        _file("chain.json", _read_chain, encode(founded)),
        _file(
            "coordinators.json",
            lambda _: config.known_coordinators({"WEFT_DATA_DIR": str(here)}, "http://a:1"),
            b'{"http://a:1":["http://b:1"]}',
        ),
        _file("secret", lambda _: config.find_secret({}, here), _SECRET + b"\r\n"),
        _file(
            keyring_file.keyring_path(here, _SECRET).name,
            lambda _: keyring_file.read_keyring(here, _SECRET).current,
            Keyring((_SECRET,)).encode(),
            "keyring",
        ),
        _file(KEY_FILE, lambda _: read_machine_key(here), b"ab" * 32, "machine key"),
        _file("tokens", credentials.read_token_file, b'# old\nLLORCH_API_TOKEN="abc,def"\nghi\n'),
        _file("engines/pool.json", _read_handoff, encode(HANDOFF | {"models_available": ["m"]})),
        _file("receipt.json", lambda path: verify_receipt(receipt._read(path, SignedReceipt)), encode(signed)),
    ]


def _file(file: str, read: Callable[[Path], object], seed: bytes, name: str = "") -> Parser:
    (path := Path(file)).parent.mkdir(exist_ok=True)
    return Parser(name or file, partial(_write_and_read, path, read), [seed])


def _write_and_read(path: Path, read: Callable[[Path], object], content: bytes) -> object:
    path.touch(0o600)
    path.write_bytes(content)
    try:
        return read(path)
    finally:
        path.unlink()


def _read_chain(path: Path) -> object:
    found = chain.read_chain(path)
    return found.chain_id, [peer_address(member) for member in found.members]


def _read_handoff(path: Path) -> object:
    pools = EnginePools()
    pools.see(HandoffDirectory(path.parent).read(), process_is_alive)
    return [pool_to_body(pool) for pool in pools.snapshots()]
