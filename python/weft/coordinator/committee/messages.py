"""The messages between coordinators, and the envelopes that they travel in.

A coordinator asks and a peer answers, over `POST /peer/message`. An envelope is authenticated twice: by a code under
the cluster's secret, which keeps strangers out, and by the sender's own key, so that no member can speak for another.

What if a message is recorded and sent again? A receiver answers a repeated request with the same bytes as before, and
refuses requests that are older than `MESSAGE_AGE_MS_MAX`. An answer names its request, so an old vote never counts in a
new one. The clocks of coordinators may differ by up to this age.
"""

import hashlib
import hmac
from typing import Any, Final

import msgspec

from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import BadMessage, BadSignature
from weft.model.ids import ClusterId
from weft.model.keyring import Keyring
from weft.model.receipt import Claim, Member, Statement
from weft.model.signing_keys import Domain, PublicKey, SigningKey, derive_seed, verify

MESSAGE_AGE_MS_MAX: Final = 60_000
"""Longer than the clocks of maintained machines differ."""
ID_BYTES: Final = 16


class Describe(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Ask a coordinator for its address as others reach it. Also shows that it runs."""


class Described(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A coordinator's address. Its public key is the envelope's sender."""

    address: str


class BeginKey(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Begin to make a committee's key. `session` identifies this attempt.

    With `replaces`, no committee hands over to this one, so earlier votes do not bind it.
    """

    session: bytes
    log_id: ClusterId
    epoch: int
    threshold: int
    members: tuple[Member, ...]
    replaces: bool = False


class KeyBegun(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A member's first package, for all others."""

    session: bytes
    package: bytes


class ExchangeKey(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """All first packages, each in the envelope that its author signed, so that the sender cannot change them."""

    session: bytes
    packages: dict[int, bytes]


class KeyExchanged(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A member's secret package for each other one, encrypted for it."""

    session: bytes
    packages: dict[int, bytes]


class FinishKey(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The secret packages for this member, by author."""

    session: bytes
    packages: dict[int, bytes]


class KeyMade(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A member has stored its share of the key. All members must name the same key."""

    session: bytes
    group_key: bytes
    public_shares: bytes


class Propose(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Ask for a vote on a statement, and for a commitment to sign it. `attempt` is random and used once."""

    statement: Statement
    claims: tuple[Claim, ...]
    attempt: bytes


class Voted(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A vote: a commitment if the member approves, otherwise the reason."""

    attempt: bytes
    reason: str = ""
    commitment: bytes = b""


class Sign(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The commitments of all signers of this attempt."""

    attempt: bytes
    commitments: dict[int, bytes]


class VoteAndSign(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Ask for a vote and the signature at once, with commitments that all signers gave before."""

    statement: Statement
    claims: tuple[Claim, ...]
    attempt: bytes
    commitments: dict[int, bytes]


class Signed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A member's share of the signature, and a commitment for the next one."""

    attempt: bytes
    share: bytes
    next_attempt: bytes
    next_commitment: bytes


class RequestRefused(msgspec.Struct, frozen=True, kw_only=True, tag="Refused"):
    """The member does not do this. `check` names the reason for programs."""

    check: str
    reason: str


Request = Describe | BeginKey | ExchangeKey | FinishKey | Propose | Sign | VoteAndSign
Reply = Described | KeyBegun | KeyExchanged | KeyMade | Voted | Signed | RequestRefused


class PeerEnvelope(msgspec.Struct, frozen=True, kw_only=True):
    """An authenticated message. A reply has the id of its request. `receiver` is empty until its key is known."""

    sender: bytes
    receiver: bytes
    id: bytes
    at_ms: int
    is_reply: bool
    body: bytes
    code: bytes = b""
    signature: bytes = b""

    @property
    def covered(self) -> bytes:
        """The bytes that are authenticated."""
        return canonical_bytes((self.sender, self.receiver, self.id, self.at_ms, self.is_reply, self.body))


class Post:
    """Closes and opens the envelopes of one coordinator."""

    def __init__(self, key: SigningKey, cluster_secret: bytes) -> None:
        self.key = key
        self.use(Keyring((cluster_secret,)))

    def use(self, keyring: Keyring) -> None:
        """Authenticate with these secrets from now on."""
        self._secret = derive_seed(keyring.current, b"peer messages")
        self._accepted = [derive_seed(secret, b"peer messages") for secret in keyring.accepted]

    def close(
        self, message: Request | Reply, receiver: bytes, request_id: bytes, at_ms: int, *, is_reply: bool
    ) -> bytes:
        """Encode and sign a message."""
        envelope = PeerEnvelope(
            sender=self.key.public,
            receiver=receiver,
            id=request_id,
            at_ms=at_ms,
            is_reply=is_reply,
            body=msgspec.msgpack.encode(message),
        )
        covered = envelope.covered
        return canonical_bytes(
            msgspec.structs.replace(envelope, code=_code(self._secret, covered), signature=self.key.sign(covered))
        )

    def open(self, data: bytes, *, is_reply: bool, for_anyone: bool = False) -> PeerEnvelope:
        """Check who sent an envelope. With `for_anyone`, it may be for another coordinator. Raises `BadMessage`."""
        try:
            envelope = _envelopes.decode(data)
        except UNDECODABLE as error:
            raise BadMessage("this is not a message between coordinators", check="format") from error
        covered = envelope.covered
        if not any(hmac.compare_digest(envelope.code, _code(secret, covered)) for secret in self._accepted):
            raise BadMessage("the sender does not have this cluster's secret", check="secret")
        try:
            verify(PublicKey(envelope.sender), Domain.PEER, covered, envelope.signature)
        except BadSignature as error:
            raise BadMessage(f"{envelope.sender.hex()} did not sign this message", check="signature") from error
        is_ours = for_anyone or envelope.receiver in (b"", self.key.public)
        if envelope.is_reply is not is_reply or not is_ours:
            raise BadMessage(
                "this message is for another coordinator; this one has a different key, because it lost its data "
                "directory or took over the address",
                check="receiver",
            )
        return envelope


def _code(secret: bytes, covered: bytes) -> bytes:
    return hmac.digest(secret, covered, hashlib.sha256)


def read_request(envelope: PeerEnvelope) -> Request:
    """Decode a request. Raises `BadMessage`."""
    return _decode(_requests, envelope)  # type: ignore[no-any-return]


def read_reply(envelope: PeerEnvelope) -> Reply:
    """Decode a reply. Raises `BadMessage`."""
    return _decode(_replies, envelope)  # type: ignore[no-any-return]


_envelopes: Final = msgspec.msgpack.Decoder(PeerEnvelope)
_requests: Final = msgspec.msgpack.Decoder(Request)
_replies: Final = msgspec.msgpack.Decoder(Reply)


def _decode(decoder: "msgspec.msgpack.Decoder[Any]", envelope: PeerEnvelope) -> Any:
    try:
        return decoder.decode(envelope.body)
    except UNDECODABLE as error:
        raise BadMessage(f"{envelope.sender.hex()} sent a message of an unknown kind", check="format") from error
