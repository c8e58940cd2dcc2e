"""Signatures: each purpose has its own key, and a signature is valid only for its purpose."""

import pytest

from weft.model.errors import BadSignature
from weft.model.signing_keys import Domain, PublicKey, SigningKey, derive_seed, parse_public_key, verify

SECRET = b"a cluster's secret"


def test_signature_verifies_with_public_key() -> None:
    key = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
    verify(key.public, Domain.PUBLISHER, b"message", key.sign(b"message"))


def test_same_secret_gives_same_key() -> None:
    one, other = (SigningKey.from_secret(SECRET, Domain.PUBLISHER) for _ in range(2))
    assert one.public == other.public
    assert one.sign(b"message") == other.sign(b"message")


def test_each_secret_and_domain_has_own_key() -> None:
    keys = {SigningKey.from_secret(secret, domain).public for secret in (SECRET, b"another") for domain in Domain}
    assert len(keys) == 2 * len(Domain)


def test_signature_is_invalid_in_other_domain() -> None:
    seed = bytes(range(32))
    signature = SigningKey(seed, Domain.VALIDATOR).sign(b"message")
    with pytest.raises(BadSignature):
        verify(SigningKey(seed, Domain.PUBLISHER).public, Domain.PUBLISHER, b"message", signature)


@pytest.mark.parametrize("changed", ["message", "signature", "key", "short"])
def test_any_change_invalidates_signature(changed: str) -> None:
    key = SigningKey.from_secret(SECRET, Domain.VALIDATOR)
    message, signature, public = b"message", bytes(key.sign(b"message")), key.public
    match changed:
        case "message":
            message = b"massage"
        case "signature":
            signature = bytes([signature[0] ^ 1]) + signature[1:]
        case "key":
            public = PublicKey(bytes([public[0] ^ 1]) + public[1:])
        case "short":
            signature = signature[:-1]
    with pytest.raises(BadSignature):
        verify(public, Domain.VALIDATOR, message, signature)


def test_derived_key_is_pinned() -> None:
    # `openssl kdf ... HKDF` gives the first value for this salt, key and info. With other keys, clusters would not
    # recognize their own blobs.
    assert derive_seed(b"secret", b"info").hex() == ("3dbf517b488c2bc08ee08025dbbb293a0fbb1ff6ddbc32f6b7afee43eb40d5ed")
    assert SigningKey.from_secret(b"secret", Domain.PUBLISHER).public.hex() == (
        "4fa7e17d93ee23e57c20f2553ade7f27c471311a6f82ae6cfc73a737747ba457"
    )


def test_repr_hides_private_key() -> None:
    key = SigningKey(b"\x07" * 32, Domain.PUBLISHER)
    assert repr(key) == f"SigningKey(publisher, public={key.public.hex()})"


@pytest.mark.parametrize("text", ["", "00", "zz" * 32, "00" * 33])
def test_invalid_public_key_is_refused(text: str) -> None:
    assert parse_public_key(text) is None
