"""Authenticates a journal, so that write access to its database is not control of the cluster.

Each batch ends with an HMAC under a key from the cluster's secret. It covers the parent's digest, so a valid batch
vouches for all batches before it. That is how the unsigned batches of earlier versions are verified, and those under
secrets that this machine never had. Once a batch is valid under one secret, earlier secrets count no longer.

A log without any valid batch is not authenticated yet. It is taken as it is, and signed from its next batch on. Only a
shared journal that is signed with another secret is refused.

Nothing here notices a log that was cut short, or replaced as a whole by an unsigned one.
`weft.ledger.journal.acknowledged` and the layers do.
"""

import hmac
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from weft.ledger.core.state import State
from weft.ledger.journal.interface import Journal, ProbedJournal
from weft.model.batch import AUTHENTICATED_FORMAT, Batch, SealedBatch
from weft.model.digest_encoding import DIGEST_BYTES, Digest, canonical_bytes, log_digest
from weft.model.errors import JournalDamaged, Misconfigured, WeftError
from weft.model.ids import Position
from weft.model.keyring import Keyring, serial_of
from weft.model.signing_keys import derive_seed

_MAC_BYTES: Final = 32
_SEARCH_BATCHES: Final = 1_024
"""Batches read at once in the search for a valid one."""


class AuthenticatedJournal:
    """A journal whose `read` returns only batches that a holder of the secret wrote or continued."""

    def __init__(self, journal: Journal, keyring: Callable[[], Keyring], *, is_shared: bool) -> None:
        self._journal, self._keyring, self._is_shared = journal, keyring, is_shared
        self._serial: int | None = None
        """The serial number of the newest secret that has signed this log; None if none of this keyring's has."""
        self._vouched_from, self._vouched = 0, bytearray()
        """The digests of consecutive batches that a later one vouches for, and the position of the first."""

    @property
    def is_authenticated(self) -> bool:
        """Whether the log is known to have a valid batch."""
        return self._serial is not None

    @property
    def batch_bytes_max(self) -> int:
        return self._journal.batch_bytes_max

    def start_from(self, state: State) -> None:
        """Trust the log up to a state, which comes from a signed snapshot or is accepted by an operator."""
        if state.key_serial is not None:
            self._serial = min(state.key_serial, serial_of(self._keyring().newest))
        self._vouched_from, self._vouched = state.marks.position, bytearray(state.marks.log_digest)

    def seal(self, batch: Batch) -> SealedBatch:
        """Encode and sign the next batch."""
        keyring = self._keyring()
        serial_min = max(serial_of(keyring.current), self._serial or 0)
        secret = next((one for one in keyring.secrets if serial_of(one) >= serial_min), keyring.newest)
        batch = replace(batch, format=AUTHENTICATED_FORMAT, key_serial=serial_of(secret), verifier=bytes(_MAC_BYTES))
        signed = canonical_bytes(batch)[:-_MAC_BYTES]
        body = signed + (mac := _mac(secret, signed))
        return SealedBatch(batch=replace(batch, verifier=mac), body=body, digest=log_digest(body))

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Store a batch from `seal`."""
        await self._journal.append(sealed, expected_position)
        if sealed.batch.key_serial is not UNSET:
            self._serial = max(sealed.batch.key_serial, self._serial or 0)

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        """The batches before the first that is not authentic.

        If that is the next one, raises `JournalDamaged`, or `Misconfigured` if this machine lacks the log's secret.
        """
        run = await self._journal.read(after, count_max)
        count = 0
        for index, sealed in enumerate(run):
            if self._is_trusted(sealed) or (count == index and self._precedes_authentication(sealed)):
                count = index + 1
        if count or not run:
            return run[:count]
        if not await self._find_voucher(run):
            raise self._refusal(run[0].batch)
        return run

    async def probe(self) -> None:
        if isinstance(self._journal, ProbedJournal):
            await self._journal.probe()

    async def oldest(self) -> Position:
        return await self._journal.oldest()

    async def tail(self) -> Position:
        return await self._journal.tail()

    async def trim(self, before: Position) -> None:
        await self._journal.trim(before)

    async def begin(self, after: Position, digest: Digest) -> None:
        await self._journal.begin(after, digest)

    async def close(self) -> None:
        await self._journal.close()

    def _precedes_authentication(self, sealed: SealedBatch) -> bool:
        return self._serial is None and not (self._is_shared and sealed.batch.format == AUTHENTICATED_FORMAT)

    def _is_trusted(self, sealed: SealedBatch) -> bool:
        """Whether a batch is valid or vouched for. A valid one ends the use of earlier secrets."""
        serial = sealed.batch.key_serial
        if serial is not UNSET and serial >= (self._serial or 0):
            signed, mac = sealed.body[:-_MAC_BYTES], sealed.body[-_MAC_BYTES:]
            for secret in self._keyring().secrets:
                if serial_of(secret) == serial and hmac.compare_digest(mac, _mac(secret, signed)):
                    self._serial = serial
                    return True
        return self._vouched_after(sealed) is not None

    def _vouched_after(self, sealed: SealedBatch) -> memoryview | None:
        """The remembered digests after this batch's; None if it is not among them."""
        start = (sealed.batch.position - self._vouched_from) * DIGEST_BYTES
        if start < 0 or bytes(self._vouched[start : start + DIGEST_BYTES]) != sealed.digest:
            return None
        return memoryview(self._vouched)[start + DIGEST_BYTES :]

    async def _find_voucher(self, run: Sequence[SealedBatch]) -> bool:
        """Follow the chain after these batches to a trusted one, and remember the way. Returns whether there is one."""
        first, digests = run[0].batch, bytearray().join(sealed.digest for sealed in run)
        while run := await self._journal.read(run[-1].batch.position, _SEARCH_BATCHES):
            if run[0].batch.parent != bytes(digests[-DIGEST_BYTES:]):
                break
            for sealed in run:
                digests += sealed.digest
                if self._is_trusted(sealed):
                    digests += self._vouched_after(sealed) or b""
                    self._vouched_from, self._vouched = first.position, digests
                    return True
        return False

    def _refusal(self, batch: Batch) -> WeftError:
        if batch.key_serial is not UNSET and batch.key_serial > serial_of(self._keyring().newest):
            return missed_rotation()
        if self._serial is None:
            return Misconfigured(
                "the journal was written with another secret than this coordinator's; set WEFT_SECRET to what "
                "`weft secret show` prints on one of the cluster's coordinators",
                variable="WEFT_SECRET",
            )
        other = "with an unused schema or stream in WEFT_JOURNAL, or restore the journal from a backup"
        if not self._is_shared:
            other = "or discard the rest of the log with `weft ledger rebuild --from journal --force`"
        return JournalDamaged(
            f"the batch at position {batch.position} was not written with this cluster's secret. If the journal was "
            f"tampered with, run `weft ledger rebuild --from layers` {other}. If you have changed the secret "
            "yourself, accept the log with `weft ledger authenticate --force`",
            position=batch.position,
        )


def missed_rotation() -> Misconfigured:
    """The error of a coordinator whose secret was replaced without it."""
    return Misconfigured(
        "the log shows that the cluster's secret was rotated, and this coordinator has an earlier one; run "
        "`weft secret set` with what `weft secret show` prints on another machine, and start it again",
        variable="WEFT_SECRET",
    )


def _mac(secret: bytes, signed: bytes) -> bytes:
    return hmac.digest(_key(secret), signed, "sha256")


@lru_cache(maxsize=16)
def _key(secret: bytes) -> bytes:
    return derive_seed(secret, b"hmac journal")
