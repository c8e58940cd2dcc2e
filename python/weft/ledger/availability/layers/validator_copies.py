"""Compares each validator's copy of a blob, and mends it.

A read needs only one good copy, so it does not show that the others rot one by one.
"""

import asyncio
from collections.abc import Sequence

from weft.ledger.availability.layer import Commitment
from weft.ledger.availability.layers.validator import Validator
from weft.model.errors import BlobDamaged, BlobMissing, LayerFailed


class CopyCheck:
    """One pass over blobs. A validator that fails to answer is not asked again, so the pass waits for it once."""

    def __init__(self, validators: Sequence[Validator], threshold: int, timeout_ms: int) -> None:
        self._validators = validators
        self._threshold = threshold
        self._timeout_ms = timeout_ms
        self._silent: set[Validator] = set()

    async def mend(self, commitment: Commitment, blob: bytes) -> list[str]:
        """Put a blob again where it is damaged or missing. Returns a sentence for each copy that was wrong.

        A validator may have been away when the blob was put. So a missing copy is wrong only if more validators lack
        it than a put could have left out.
        """
        asked = [validator for validator in self._validators if validator not in self._silent]
        found = await asyncio.gather(*(self._mend_one(validator, commitment, blob) for validator in asked))
        wrong = [one for one in found if one is not None]
        are_too_many = len(wrong) > len(self._validators) - self._threshold
        return [f"{commitment}: {sentence}" for is_damaged, sentence in wrong if is_damaged or are_too_many]

    async def _mend_one(self, validator: Validator, commitment: Commitment, blob: bytes) -> tuple[bool, str] | None:
        """Whether the copy was damaged rather than missing, and what happened; None if nothing is known against it."""
        try:
            await validator.get(commitment, self._timeout_ms)
        except (BlobDamaged, BlobMissing) as error:
            is_damaged = isinstance(error, BlobDamaged)
        except LayerFailed:
            self._silent.add(validator)
            return None
        else:
            return None
        had = f"validator {validator.url} had {'a damaged' if is_damaged else 'no'} copy"
        try:
            await validator.put(commitment, blob, 0, self._timeout_ms)
        except LayerFailed as error:
            return is_damaged, f"{had}, and does not accept a new one: {error.message}"
        return is_damaged, f"{had}; it was repaired"
