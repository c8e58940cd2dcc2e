"""A member's part in making a committee's key: three requests, each of which needs an answer from every member.

Members do not talk to each other: the founder passes their messages on. Messages for all members are signed, and those
for one member are also encrypted, so the founder can neither change nor read them. What if a member is lost in between?
Then there is no key, and the founder begins again.
"""

import threading
from collections import OrderedDict
from typing import Final

import msgspec

from weft.coordinator.committee.ballots import Ballots, share_name
from weft.coordinator.committee.messages import (
    BeginKey,
    ExchangeKey,
    FinishKey,
    KeyBegun,
    KeyExchanged,
    KeyMade,
    Post,
    read_reply,
)
from weft.coordinator.committee.sealed_secrets import NONCE_BYTES, decrypt_from, encrypt_for
from weft.coordinator.committee.vault import Vault
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import CommitteeNotFound, VoteRefused
from weft.model.ids import ClusterId
from weft.model.receipt import COMMITTEE_MEMBERS_MAX, Committee
from weft.runtime.interfaces import Random

SHARES_MAX: Final = 256
"""Shares of committees that may still begin. Only the newest of a log ever does."""
_INDEX: Final = "shares"
_SESSIONS_MAX: Final = 16
"""Unfinished key generations. The oldest is dropped, since its founder has most likely begun again."""


class StoredShare(msgspec.Struct, frozen=True, kw_only=True):
    """A share of a committee's key. `founder` is the public key of the coordinator that had the committee formed.

    With `replaces`, no earlier committee hands over to this one.
    """

    committee: Committee
    founder: bytes
    share: bytes
    replaces: bool = False


class KeySession:
    """An unfinished key generation."""

    __slots__ = ("begun", "founder", "generation", "member")

    def __init__(self, begun: BeginKey, founder: bytes, member: int) -> None:
        from weft.coordinator.committee.threshold import KeyGeneration

        self.begun = begun
        self.founder = founder
        self.member = member
        self.generation = KeyGeneration(member=member, members=len(begun.members), threshold=begun.threshold)


class KeySessions:
    """The key generations that this coordinator takes part in."""

    def __init__(self, post: Post, vault: Vault, ballots: Ballots, random: Random) -> None:
        self._post = post
        self._vault = vault
        self._ballots = ballots
        self._random = random
        self._storing = threading.Lock()
        self._sessions: OrderedDict[bytes, KeySession] = OrderedDict()

    def begin(self, sender: bytes, request: BeginKey) -> KeyBegun:
        """Make this member's first package. Raises `VoteRefused` for a committee that would not be safe."""
        keys = [member.public_key for member in request.members]
        if len(set(keys)) != len(keys) or not {sender, self._post.key.public} <= set(keys):
            raise VoteRefused("the founder and this coordinator must be members, each once", check="members")
        if not len(keys) // 2 < request.threshold <= len(keys) <= COMMITTEE_MEMBERS_MAX or request.threshold < 2:
            raise VoteRefused(
                f"{request.threshold} of {len(keys)} members is not more than half of them", check="threshold"
            )
        session = KeySession(request, sender, keys.index(self._post.key.public) + 1)
        self._sessions[request.session] = session
        if len(self._sessions) > _SESSIONS_MAX:
            self._sessions.popitem(last=False)
        return KeyBegun(session=request.session, package=session.generation.package)

    def exchange(self, sender: bytes, request: ExchangeKey) -> KeyExchanged:
        """Check the others' first packages, and make a secret package for each of them."""
        session = self._session(sender, request.session)
        packages: dict[int, bytes] = {}
        for number, data in request.packages.items():
            if number != session.member:
                packages[number] = self._package_of(session, number, data)
        return KeyExchanged(
            session=request.session,
            packages={
                number: encrypt_for(
                    self._post.key, _key_of(session, number), request.session + secret, self._random.draw(NONCE_BYTES)
                )
                for number, secret in session.generation.exchange(packages)
            },
        )

    def finish(self, sender: bytes, request: FinishKey) -> KeyMade:
        """Make this member's share of the key, and store it."""
        session = self._session(sender, request.session)
        packages: dict[int, bytes] = {}
        for number, sealed in request.packages.items():
            if number != session.member:
                plaintext = decrypt_from(self._post.key, _key_of(session, number), sealed)
                if not plaintext.startswith(request.session):
                    raise VoteRefused(f"the package of member {number} is from another attempt", check="session")
                packages[number] = plaintext[len(request.session) :]
        share = session.generation.finish(packages)
        begun = session.begun
        committee = Committee(
            log_id=begun.log_id,
            epoch=begun.epoch,
            threshold=begun.threshold,
            group_key=share.group_key,
            members=begun.members,
        )
        stored = StoredShare(
            committee=committee, founder=session.founder, share=share.encode(), replaces=begun.replaces
        )
        # Coordinators with logs of their own form their committees at the same time, each in a thread here.
        with self._storing:
            self._vault.write(share_name(committee.digest), canonical_bytes(stored))
            self._forget_unused(committee)
        self._sessions.pop(request.session, None)
        return KeyMade(session=request.session, group_key=share.group_key, public_shares=share.group)

    def _forget_unused(self, newest: Committee) -> None:
        """Delete the oldest shares that never signed. Each attempt to form a committee that ends early leaves one."""
        stored = self._vault.read(_INDEX)
        known = [] if stored is None else msgspec.msgpack.decode(stored, type=list[tuple[ClusterId, bytes]])
        known.append((newest.log_id, newest.digest))
        for log_id, digest in known[:-SHARES_MAX]:
            if self._ballots.committee_of(log_id) != digest:
                self._vault.remove(share_name(digest))
        self._vault.write(_INDEX, canonical_bytes(known[-SHARES_MAX:]))

    def _package_of(self, session: KeySession, number: int, data: bytes) -> bytes:
        envelope = self._post.open(data, is_reply=True, for_anyone=True)
        reply = read_reply(envelope)
        if envelope.sender != _key_of(session, number) or not isinstance(reply, KeyBegun):
            raise VoteRefused(f"member {number} did not send its package", check="members")
        if reply.session != session.begun.session:
            raise VoteRefused(f"the package of member {number} is from another attempt", check="session")
        return reply.package

    def _session(self, sender: bytes, session_id: bytes) -> KeySession:
        session = self._sessions.get(session_id)
        if session is None or session.founder != sender:
            raise VoteRefused("unknown key generation; start again", check="session")
        return session


def load_share(vault: Vault, committee_digest: bytes) -> StoredShare:
    """This coordinator's share of a committee's key. Raises `CommitteeNotFound`."""
    stored = vault.read(share_name(committee_digest))
    if stored is None:
        raise CommitteeNotFound("this coordinator has no share of the committee's key", check="committee")
    return msgspec.msgpack.decode(stored, type=StoredShare)


def _key_of(session: KeySession, number: int) -> bytes:
    members = session.begun.members
    if not 1 <= number <= len(members):
        raise VoteRefused(f"the committee has members 1 to {len(members)}, not {number}", check="members")
    return members[number - 1].public_key
