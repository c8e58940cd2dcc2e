"""The Celestia layer: JSON-RPC, commitments, submitting and reading."""

from weft.ledger.availability.layers.celestia.layer import CelestiaLayer, celestia_identity

__all__ = ["CelestiaLayer", "celestia_identity"]
