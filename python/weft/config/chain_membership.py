"""Finds this machine among the members of a chain, and takes the cluster's secret from the chain file."""

from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace
from nacl.bindings import crypto_box_seal, crypto_box_seal_open
from nacl.bindings import crypto_sign_ed25519_pk_to_curve25519 as exchange_key_of
from nacl.bindings import crypto_sign_ed25519_sk_to_curve25519 as exchange_secret_of
from nacl.exceptions import CryptoError

from weft import config
from weft.config.chain import VARIABLE, stored_chain
from weft.config.machine_key import KEY_FILE, read_machine_key
from weft.model.chain import Chain, ChainMember
from weft.model.errors import Misconfigured
from weft.model.keyring import cluster_of


def with_secret(member: ChainMember, secret: bytes) -> ChainMember:
    """The member with the secret encrypted for its key. Raises `Misconfigured`."""
    try:
        return replace(member, sealed_secret=crypto_box_seal(secret, exchange_key_of(bytes.fromhex(member.key))).hex())
    except CryptoError as error:
        message = f"the key of {member.address} is not a machine key; copy it again from `weft chain key`"
        raise Misconfigured(message, variable="MEMBER") from error


def enter_chain(chain: Chain, env: Mapping[str, str], directory: Path) -> ChainMember:
    """Return this machine's member, and store the secret if the machine has none. Raises `Misconfigured`."""
    key = read_machine_key(directory)
    if key is None or (index := chain.index_of(key.public.hex())) is None:
        raise Misconfigured(
            f"this machine is not a member of the chain: {directory / KEY_FILE} is missing, or is not among the chain "
            "file's keys. Restore it from a backup, or join as a node with `weft up --join`, without WEFT_CHAIN",
            variable=VARIABLE,
        )
    member = chain.members[index]
    try:
        sealed = bytes.fromhex(member.sealed_secret)
        secret = crypto_box_seal_open(sealed, exchange_key_of(key.public), exchange_secret_of(key.secret))
    except CryptoError as error:
        raise Misconfigured("the chain file was changed; copy it again", variable=VARIABLE) from error
    if (known := config.find_secret(env, directory)) is None:
        config.replace_private_file(directory / config.SECRET_FILE, secret + b"\n")
    elif cluster_of(known) != cluster_of(secret):
        raise Misconfigured(
            "this machine has the secret of another cluster than the chain's; unset WEFT_SECRET, or leave that "
            "cluster with `weft down --forget`",
            variable="WEFT_SECRET",
        )
    if stored_chain(directory) is None and (chain.is_encrypted or not config.is_encrypted({}, secret, directory)):
        config.store_encryption(directory, secret, is_on=chain.is_encrypted)
    return member
