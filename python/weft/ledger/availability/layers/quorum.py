"""The quorum layer: enough validators must store a blob and sign for it (`weft witness validator`).

A blob counts as stored when `threshold` validators have it on disk and signed for it. Each signature is verified with
the validator's known key. A validator counts once, even if it signs twice or shares its key or name with another. If
one returns wrong bytes, another is asked. A height far above all others is ignored, because the other validators would
not accept it.

If fewer than the threshold sign, the put fails as soon as the threshold is out of reach. Some validators may then have
the blob, and a scan may list it, but it does not count as stored until another put succeeds. So this failure is never
`LayerUnknown`: a caller must not take such a blob in a scan as proof.

A set of `threshold` validators and one of `n - threshold + 1` always have a member in common. So a scan needs at least
the second number of answers, or it could miss an acknowledged blob. For the same reason heights also grow from one
coordinator to the next: a put proposes a height above all that such a set has seen. Validators store the blob at this
height or a higher one, and the lowest height of the signers is the blob's.

Below the threshold the layer reports itself as unavailable even if some validators answer, because no put could
succeed. If it reported itself as slow, writes would never go to another layer.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from weft.ledger.availability.layer import (
    HEIGHT_LEAP_MAX,
    LAYER_PROBE_MS_MAX,
    LAYER_SCAN_BLOBS_MAX,
    LAYER_SLOW_MS,
    Commitment,
    Cursor,
    LayerHealth,
    Receipt,
    Scan,
    check_size,
    commit_to,
)
from weft.ledger.availability.layers.concurrent_fetches import Listed, end_all, fetch_listed
from weft.ledger.availability.layers.merged_listing import format_positions, merge, parse_positions
from weft.ledger.availability.layers.validator import Validator, ValidatorVote
from weft.ledger.availability.layers.validator_copies import CopyCheck
from weft.ledger.availability.layers.validator_reads import QuorumReader
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.errors import LayerFailed, LayerRefused, LayerUnknown, Misconfigured
from weft.model.signing_keys import PublicKey
from weft.runtime.interfaces import Clock, Http

QUORUM_MIN: Final = 3
"""Fewer validators that agree are not a quorum."""
QUORUM_STRAGGLERS_MAX: Final = 64
"""Writes to slow validators that go on after the quorum was reached, each with its blob in memory."""

_TROUBLES_SHOWN_MAX: Final = 3
"""How many validators' errors an error message includes."""


class ValidatorAddress(NamedTuple):
    """A validator's URL and its key; None to trust the first key it shows. `keep_key` stores the accepted key."""

    url: str
    public_key: PublicKey | None
    keep_key: Callable[[PublicKey], None] | None = None


def threshold_of(count: int, percent: int) -> int:
    """How many of `count` validators must sign: this percentage, but at least three, and at most all."""
    return min(count, max(math.ceil(count * percent / 100), QUORUM_MIN))


def highest_of(heights: Sequence[int]) -> int:
    """The highest plausible height. One far above all others is wrong, and no validator would accept it."""
    highest = 0
    for height in sorted(heights):
        if height > highest + HEIGHT_LEAP_MAX // 2:
            break
        highest = height
    return highest


class QuorumLayer:
    """Blobs on several servers, each of which signs for what it stores."""

    name: Final = "quorum"
    blob_bytes_max: Final = LAYER_BLOB_BYTES_MAX

    def __init__(
        self,
        http: Http,
        clock: Clock,
        addresses: Sequence[ValidatorAddress],
        cluster: PublicKey,
        token: str | None,
        *,
        threshold_percent: int,
        timeout_ms: int,
    ) -> None:
        self._validators = [
            Validator(http, address.url, address.public_key, cluster, token, self.name, address.keep_key)
            for address in addresses
        ]
        self.identity = f"{self.name}:{','.join(sorted(address.url for address in addresses))}"
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._proposed: int | None = None
        self._stragglers: set[asyncio.Task[ValidatorVote]] = set()
        self.threshold = threshold_of(len(self._validators), threshold_percent)
        self.reads_min = len(self._validators) - self.threshold + 1
        self._reader = QuorumReader(self._validators, self.reads_min, timeout_ms, self.name)

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob on enough validators. Slower ones still get it."""
        check_size(blob, self.name, self.blob_bytes_max)
        commitment = commit_to(blob)
        if self._proposed is None:
            heads = await self._reader.heads()
            # Two concurrent first puts both get here; the later one must not lower a height that the earlier one has
            # used.
            self._proposed = max(self._proposed or 0, highest_of(heads))
        self._proposed += 1
        ballot = _Ballot(self.threshold, len(self._validators))
        pending = {
            asyncio.ensure_future(one.put(commitment, blob, self._proposed, self._timeout_ms)): one
            for one in self._validators
        }
        try:
            while pending and not ballot.is_won and not (ballot.is_lost and ballot.is_kept_perhaps):
                # The quorum failed, and no validator is known to have the blob. A short wait may make certain that none
                # has.
                timeout_s = LAYER_SLOW_MS / 1_000 if ballot.is_lost else None
                done, _ = await asyncio.wait(pending, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    break
                for task in done:
                    ballot.count(pending.pop(task), task)
        except BaseException:
            await end_all(pending)
            raise
        if ballot.is_won:
            self._leave(pending)
            height = min(vote.height for vote in ballot.votes.values())
            self._proposed = max(self._proposed, height)
            return Receipt(commitment, height)
        was_under_way = bool(pending)
        await end_all(pending)
        raise ballot.failure(self.name, commitment, was_under_way)

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob, verified, from any validator that has it undamaged."""
        return await self._reader.get(commitment)

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return the validators' blobs, merged in the order of heights. A blob may appear twice; none is left out."""
        positions = parse_positions(after, self.name)
        stretches = await self._reader.lists(positions, min(count_max, LAYER_SCAN_BLOBS_MAX))
        merged = merge(stretches, positions, count_max)
        # Preferably from a validator that lists the blob.
        kept, damaged = await fetch_listed(
            [
                Listed(line.commitment, line.height, partial(self._reader.get, line.commitment, line.sources))
                for line in merged.lines
            ]
        )
        return Scan(
            kept, Cursor(format_positions(merged.positions)) if merged.positions else after, merged.is_end, damaged
        )

    async def probe(self) -> LayerHealth:
        """Check whether enough validators answer for a put, counted like votes: by key and by name."""
        began_ms = self._clock.monotonic_ms()
        timeout_ms = min(self._timeout_ms, LAYER_PROBE_MS_MAX)
        tasks = {asyncio.ensure_future(one.check(timeout_ms)) for one in self._validators}
        keys: set[PublicKey] = set()
        names: set[str] = set()
        troubles: list[str] = []
        try:
            for finished in asyncio.as_completed(tasks):
                try:
                    status = await finished
                except LayerFailed as error:
                    troubles.append(error.message)
                    continue
                keys.add(status.public_key)
                names.add(status.name)
                if min(len(keys), len(names)) >= self.threshold:
                    break
        finally:
            await end_all(tasks)
        if (count := min(len(keys), len(names))) < self.threshold:
            raise LayerFailed(
                f"{count} of {len(self._validators)} validators are available, and a put needs {self.threshold}: "
                f"{'; '.join(troubles[:_TROUBLES_SHOWN_MAX])}",
                layer=self.name,
            )
        took_ms = self._clock.monotonic_ms() - began_ms
        return LayerHealth.DEGRADED if took_ms > LAYER_SLOW_MS else LayerHealth.HEALTHY

    def copy_check(self) -> CopyCheck:
        """Begin to compare the copies of blobs on all validators."""
        return CopyCheck(self._validators, self.threshold, self._timeout_ms)

    async def check_members(self, within_ms: int) -> None:
        """Check that all listed validators are different. Those that do not answer in time are skipped.

        Raises `Misconfigured` when two have the same key or name: each vote counts once, so the threshold would be
        harder to reach than it seems.
        """
        known: dict[object, Validator] = {}
        statuses = await asyncio.gather(*(one.health(within_ms) for one in self._validators), return_exceptions=True)
        for validator, status in zip(self._validators, statuses, strict=True):
            if isinstance(status, LayerFailed):
                continue
            if isinstance(status, BaseException):
                raise status
            for what, sign in (("the key", status.public_key), ("the name", status.name)):
                other = known.setdefault((what, sign), validator)
                if other is not validator:
                    shown = sign.hex() if isinstance(sign, bytes) else sign
                    raise Misconfigured(
                        f"QUORUM_VALIDATORS names {other.url} and {validator.url}, and both have {what} {shown}; each "
                        "validator counts once. List each once, and start each with its own --name and --data",
                        variable="QUORUM_VALIDATORS",
                    )

    async def close(self) -> None:
        """Stop waiting for slow validators."""
        await end_all(self._stragglers)

    def _leave(self, pending: "dict[asyncio.Task[ValidatorVote], Validator]") -> None:
        """Let the slower validators finish in the background, so that more than the threshold have the blob."""
        for task in pending:
            if len(self._stragglers) >= QUORUM_STRAGGLERS_MAX:
                task.cancel()
            self._stragglers.add(task)
            task.add_done_callback(self._forget)

    def _forget(self, task: "asyncio.Task[ValidatorVote]") -> None:
        self._stragglers.discard(task)
        if not task.cancelled():
            task.exception()


class _Ballot:
    """Counts the signatures for one blob. A validator counts once, by its key and by its name."""

    def __init__(self, threshold: int, count: int) -> None:
        self._threshold = threshold
        self._outstanding = count
        self._names: set[str] = set()
        self._failures: list[LayerFailed] = []
        self._is_unknown = False
        self.votes: dict[PublicKey, ValidatorVote] = {}

    @property
    def is_won(self) -> bool:
        return len(self.votes) >= self._threshold

    @property
    def is_lost(self) -> bool:
        """Whether the threshold is out of reach, even if all others sign."""
        return len(self.votes) + self._outstanding < self._threshold

    @property
    def is_kept_perhaps(self) -> bool:
        """Whether a validator has the blob, or may have it."""
        return bool(self.votes) or self._is_unknown

    def count(self, validator: Validator, task: "asyncio.Task[ValidatorVote]") -> None:
        self._outstanding -= 1
        try:
            vote = task.result()
        except LayerFailed as error:
            self._failures.append(error)
            self._is_unknown = self._is_unknown or isinstance(error, LayerUnknown)
            return
        if vote.public_key in self.votes or vote.name in self._names:
            self._failures.append(
                LayerFailed(f"{validator.url} signs as {vote.name}, which was counted already", url=validator.url)
            )
            return
        self.votes[vote.public_key] = vote
        self._names.add(vote.name)

    def failure(self, layer: str, commitment: Commitment, was_under_way: bool) -> LayerFailed:
        """The error when too few signed, with the reasons of the others."""
        reasons = "; ".join(error.message for error in self._failures)
        what = f"only {len(self.votes)} validators signed, and {self._threshold} are required: {reasons}"
        facts = {
            "layer": layer,
            "signed": sorted(vote.name for vote in self.votes.values()),
            "failed": sorted(str(error.facts.get("url", "")) for error in self._failures),
        }
        if self.is_kept_perhaps or was_under_way:
            return LayerFailed(
                f"{what}. The blob does not count as stored; put it again", commitment=commitment, **facts
            )
        if self._failures and all(isinstance(error, LayerRefused) for error in self._failures):
            return LayerRefused(what, **facts)
        return LayerFailed(what, **facts)
