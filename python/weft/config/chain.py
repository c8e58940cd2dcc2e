"""The chain file, which enables Byzantine fault tolerance.

WEFT_CHAIN   the file that `weft chain found` wrote; otherwise the copy in the data directory, if there is one
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from weft.config.addresses import is_base_url, join_address, parse_port
from weft.config.machine import replace_private_file
from weft.config.reading import clean, path_of
from weft.model.chain import ENGINE_PORT, RULES, Chain, ChainMember
from weft.model.constants import COORDINATOR_PORT, GIB
from weft.model.decoding import decode_json
from weft.model.errors import Misconfigured
from weft.model.sizes import format_size
from weft.model.text_files import decode_text
from weft.runtime.bounded_files import read_regular

CHAIN_FILE: Final = "chain.json"
VARIABLE: Final = "WEFT_CHAIN"
CHAIN_BYTES_MAX: Final = GIB
"""The file has a snapshot of the cluster, with a few hundred bytes for each object."""


class _Version(msgspec.Struct):
    rules: int


def is_member(env: Mapping[str, str], directory: Path) -> bool:
    """Whether the coordinator of this directory is to run as a member of a chain."""
    return path_of(env, VARIABLE) is not None or (directory / CHAIN_FILE).exists()


def find_chain(env: Mapping[str, str], directory: Path) -> Chain | None:
    """The chain that WEFT_CHAIN names, or else the directory's. Raises `Misconfigured`."""
    path = path_of(env, VARIABLE)
    return stored_chain(directory) if path is None else read_chain(path)


def stored_chain(directory: Path) -> Chain | None:
    """The chain that this directory has joined or founded. Raises `Misconfigured`."""
    return read_chain(directory / CHAIN_FILE) if (directory / CHAIN_FILE).exists() else None


def read_chain(path: Path) -> Chain:
    """The chain, also if it has earlier rules: see `check_rules`. Raises `Misconfigured`."""
    try:
        text = decode_text(read_regular(path, CHAIN_BYTES_MAX))
        if (rules := decode_json(text, _Version).rules) > RULES:
            message = f"{path} needs version {rules} of the chain's rules, and this Weft has {RULES}"
            raise Misconfigured(f"{message}; install the version of Weft that founded it", variable=VARIABLE)
        chain = decode_json(text, Chain)
        if not all(is_base_url(member.address) for member in chain.members):
            raise ValueError("a member's address is invalid")
        return chain
    except OSError as error:
        message = f"cannot read {path}: {error.strerror}; set {VARIABLE} to the file that `weft chain found` wrote"
    except ValueError as error:
        message = f"{path} is not a chain file ({error}); copy it again from the machine that ran `weft chain found`"
    raise Misconfigured(message, variable=VARIABLE)


def check_rules(chain: Chain) -> None:
    """Refuse to vote in a chain with earlier rules. Its data can only begin a new chain. Raises `Misconfigured`."""
    if chain.rules != RULES:
        raise Misconfigured(
            f"chain {chain.chain_id} has version {chain.rules} of the rules, and this Weft has {RULES}. To upgrade it, "
            "run `weft chain pause` on every member, `weft chain found NEW.json` on the last of them, and "
            f"`{VARIABLE}=NEW.json weft up --restart` on each",
            variable=VARIABLE,
        )


def write_chain(path: Path, chain: Chain) -> None:
    """Only this user can read the file, because it has the cluster's state. Raises `Misconfigured`."""
    content = msgspec.json.format(msgspec.json.encode(chain)) + b"\n"
    if len(content) > CHAIN_BYTES_MAX:
        raise Misconfigured(
            f"the cluster's state exceeds the {format_size(CHAIN_BYTES_MAX)} of a chain file; delete some objects",
            variable=VARIABLE,
        )
    replace_private_file(path, content)


def format_member(key: str, host: str, port: int, engine_port: int) -> str:
    """What `parse_member` reads, without the default ports."""
    address = join_address(host, port).removesuffix(f":{COORDINATOR_PORT}")
    return f"{key}@{address}" + ("" if engine_port == ENGINE_PORT else f",{engine_port}")


def parse_member(text: str) -> ChainMember:
    """Parse KEY@HOST[:PORT][,ENGINE_PORT]. Raises `Misconfigured`."""
    key, _, location = clean(text).partition("@")
    host, _, engine_port = location.partition(",")
    try:
        address = f"http://{host}"
        address += f":{COORDINATOR_PORT}" if urlsplit(address).port is None else ""
        if is_base_url(address) and not urlsplit(address).path:
            port = parse_port(engine_port, "MEMBER") if engine_port else ENGINE_PORT
            return msgspec.convert({"key": key, "address": address, "engine_port": port}, ChainMember)
    except ValueError, msgspec.ValidationError:
        pass
    raise Misconfigured(
        f"{text!r} is not a member; pass what `weft chain key` prints on its machine", variable="MEMBER"
    )


def host_and_port(member: ChainMember) -> tuple[str, int]:
    """Where a member's coordinator listens."""
    address = urlsplit(member.address)
    return address.hostname or "", address.port or COORDINATOR_PORT
