"""What CometBFT and its application expect of each other. tests/conformance checks the real one and the fake."""

from collections.abc import Sequence
from typing import Final, Protocol

from weft.model.constants import MIB

TRANSACTION_BYTES_MAX: Final = 4 * MIB
BLOCK_BYTES_MAX: Final = 20 * MIB
BLOCK_TRANSACTIONS_MAX: Final = 1_000
"""An application must reject a longer proposal, because it may be shown only the beginning."""


class Application(Protocol):
    """Gives blocks their meaning. A block is a list of byte strings, and may be empty."""

    @property
    def height(self) -> int:
        """The number of committed blocks."""

    def resume(self) -> int:
        """CometBFT starts, without waiting transactions. Returns the height; it commits the later blocks again."""

    def admit(self, transaction: bytes) -> bool:
        """Whether a new transaction may wait for a block."""

    def keep(self, transaction: bytes) -> bool:
        """Whether a waiting transaction may stay. It is asked after each commit."""

    def propose(self, waiting: Sequence[bytes]) -> Sequence[bytes]:
        """The next block, made of the transactions that wait."""

    def accepts(self, block: Sequence[bytes]) -> bool:
        """Whether to vote for a proposal. A member that catches up is not asked."""

    def blame(self, member: int) -> None:
        """This member has signed the proposal that was last rejected. The signer is not always found."""

    async def commit(self, block: Sequence[bytes]) -> None:
        """Apply the next block, for which more than two thirds of the members have voted."""


class CometBft(Protocol):
    """Orders the blocks of one member."""

    @property
    def peer_count(self) -> int:
        """How many other members it is connected to."""

    @property
    def is_syncing(self) -> bool:
        """Whether it only fetches blocks, as after each start. It does not vote then, however few it lacks."""

    @property
    def has_failed(self) -> bool:
        """Whether its process has exited, and the next one does not respond yet."""

    async def run(self, application: Application) -> None:
        """Run until cancelled. Raises what the application raises, and `Failed` if CometBFT cannot run."""

    async def broadcast(self, transaction: bytes) -> bool:
        """Offer a transaction to all members; returns whether this one has admitted it. It may still be lost."""
