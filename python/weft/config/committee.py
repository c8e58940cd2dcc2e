"""The settings of committees, which sign receipts.

WEFT_PEERS               the URLs of the other coordinators of the committee, separated by commas
WEFT_RECEIPT_THRESHOLD   how many members sign a receipt, more than half; by default as many as are safe
"""

from collections.abc import Mapping

import msgspec

from weft.config.addresses import parse_web_address
from weft.config.reading import text_of
from weft.config.values import count_of
from weft.model.errors import Misconfigured
from weft.model.receipt import COMMITTEE_MEMBERS_MAX, THRESHOLD_MIN


class CommitteeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Without `peers` there is no committee, and no receipts. A `threshold` of 0 means the safe one."""

    peers: tuple[str, ...] = ()
    threshold: int = 0


def read_committee_settings(env: Mapping[str, str]) -> CommitteeSettings:
    """Read the settings. Raises `Misconfigured`."""
    texts = [text for text in text_of(env, "WEFT_PEERS").split(",") if text.strip()]
    if len(texts) >= COMMITTEE_MEMBERS_MAX:
        raise Misconfigured(f"WEFT_PEERS allows at most {COMMITTEE_MEMBERS_MAX - 1} addresses", variable="WEFT_PEERS")
    peers = tuple(dict.fromkeys(parse_web_address(text, "WEFT_PEERS") for text in texts))
    return CommitteeSettings(peers=peers, threshold=count_of(env, "WEFT_RECEIPT_THRESHOLD", 0))


def safe_threshold(members: int) -> int:
    """The smallest threshold at which a third of the members may lie, rounded down, and no number gets two receipts.

    Two groups of signers then share an honest member, which signs only one of two conflicting receipts.
    """
    liars = (members - 1) // 3
    return max(THRESHOLD_MIN, (members + liars) // 2 + 1)
