"""The availability layers: places outside the journal that keep copies of the log."""

from weft.ledger.availability.layers.celestia import CelestiaLayer, celestia_identity
from weft.ledger.availability.layers.emergency import EmergencyLayer
from weft.ledger.availability.layers.journal import JournalLayer
from weft.ledger.availability.layers.memory import MemoryLayer
from weft.ledger.availability.layers.quorum import QuorumLayer, ValidatorAddress
from weft.ledger.availability.layers.retrying import RetryingLayer
from weft.runtime.http import HttpxHttp

__all__ = [
    "CelestiaLayer",
    "EmergencyLayer",
    "HttpxHttp",
    "JournalLayer",
    "MemoryLayer",
    "QuorumLayer",
    "RetryingLayer",
    "ValidatorAddress",
    "celestia_identity",
]
