"""Reads from validators, some of which may be unavailable, slow or wrong.

Every acknowledged blob is on at least one of any `reads_min` validators. So that many must have answered before a blob
is reported missing, or a list counts as complete.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from weft.ledger.availability.layer import LAYER_SLOW_MS, Commitment
from weft.ledger.availability.layers.concurrent_fetches import end_all
from weft.ledger.availability.layers.merged_listing import Positions, Stretch, sign_of
from weft.ledger.availability.layers.validator import Validator
from weft.model.errors import BlobDamaged, BlobMissing, LayerFailed


class QuorumReader:
    """Reads blobs, lists and heights for the quorum layer."""

    def __init__(self, validators: Sequence[Validator], reads_min: int, timeout_ms: int, layer: str) -> None:
        self._validators = validators
        self._reads_min = reads_min
        self._timeout_ms = timeout_ms
        self._layer = layer

    async def heads(self) -> list[int]:
        """The last heights of as many validators as must answer."""

        async def ask(validator: Validator) -> tuple[Any, int]:
            status = await validator.health(self._timeout_ms)
            return status.public_key, status.height

        return await self._ask_enough(ask, wait_for_others_ms=0)

    async def lists(self, positions: Positions, count_max: int) -> list[Stretch]:
        """List from every validator that answers soon, and from as many as must answer."""

        async def ask(validator: Validator) -> tuple[Any, Stretch]:
            key = await validator.key(self._timeout_ms)
            sign = sign_of(key)
            page = await validator.list(positions.get(sign, 0), count_max, self._timeout_ms)
            return key, Stretch(self._validators.index(validator), sign, page)

        return await self._ask_enough(ask, wait_for_others_ms=LAYER_SLOW_MS)

    async def get(self, commitment: Commitment, first: Sequence[int] = ()) -> bytes:
        """Return a blob from any validator that has it undamaged. If one is slow, the next is asked as well."""
        rest = [index for index in range(len(self._validators)) if index not in first]
        waiting = [self._validators[index] for index in (*first, *rest)]
        waiting.reverse()
        asked: set[asyncio.Task[bytes]] = set()
        missing_count = 0
        damaged: list[BlobDamaged] = []
        failed: list[LayerFailed] = []
        try:
            async with asyncio.timeout(self._timeout_ms / 1_000):
                while waiting or asked:
                    if waiting:
                        validator = waiting.pop()
                        asked.add(asyncio.ensure_future(validator.get(commitment, self._timeout_ms)))
                    timeout_s = LAYER_SLOW_MS / 1_000 if waiting else None
                    done, asked = await asyncio.wait(asked, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                    for task in done:
                        match task.exception():
                            case None:
                                return task.result()
                            case BlobDamaged() as error:
                                damaged.append(error)
                            case BlobMissing():
                                missing_count += 1
                            case LayerFailed() as error:
                                failed.append(error)
                            case error:
                                raise error
                    if missing_count >= self._reads_min:
                        # If the blob had been acknowledged, one of these validators would have it, so the others need
                        # not answer.
                        raise self._missing(commitment)
        except TimeoutError:
            failed.append(LayerFailed(f"some took longer than {self._timeout_ms} ms", layer=self._layer))
        finally:
            await end_all(asked)
        if failed:
            # The validators that did not answer may have it.
            raise LayerFailed(
                f"too few validators responded to determine whether blob {commitment} is stored: {_sentences(failed)}",
                layer=self._layer,
                commitment=commitment,
            )
        if damaged:
            raise BlobDamaged(_sentences(damaged), layer=self._layer, commitment=commitment)
        raise self._missing(commitment)

    async def _ask_enough[T](
        self, ask: Callable[[Validator], Awaitable[tuple[Any, T]]], *, wait_for_others_ms: int
    ) -> list[T]:
        """The validators' answers, one for each key. Raises `LayerFailed` when too few answer."""
        pending = {asyncio.ensure_future(ask(validator)) for validator in self._validators}
        answers: dict[Any, T] = {}
        failures: list[LayerFailed] = []
        try:
            while pending:
                is_enough = len(answers) >= self._reads_min
                timeout_s = wait_for_others_ms / 1_000 if is_enough else None
                done, pending = await asyncio.wait(pending, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    break
                for task in done:
                    try:
                        key, answer = task.result()
                    except LayerFailed as error:
                        failures.append(error)
                    else:
                        answers.setdefault(key, answer)
        finally:
            await end_all(pending)
        if len(answers) < self._reads_min:
            raise LayerFailed(
                f"only {len(answers)} validators responded, and {self._reads_min} are needed to read every blob: "
                f"{_sentences(failures)}",
                layer=self._layer,
            )
        return list(answers.values())

    def _missing(self, commitment: Commitment) -> BlobMissing:
        return BlobMissing(f"no validator has a blob {commitment}", layer=self._layer, commitment=commitment)


def _sentences(errors: Sequence[LayerFailed]) -> str:
    return "; ".join(error.message for error in errors)
