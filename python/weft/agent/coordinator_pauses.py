"""How long a node pauses between its attempts to reach a coordinator that is away."""

from typing import Final

from weft.coordinator_client.interfaces import Chance

PAUSE_FIRST_S: Final = 0.1
"""Short, in case the coordinator only restarts."""
PAUSE_LONGEST_S: Final = 5.0
"""At most half the time after which a node counts as silent."""


class Pauses:
    """The pauses of one node, each up to twice as long as the last."""

    def __init__(self, chance: Chance) -> None:
        self._chance = chance
        self._pause_s = PAUSE_FIRST_S

    def next_s(self) -> float:
        """The next pause, of a random length, so that not all nodes come back at once."""
        pause_s = self._pause_s * (0.5 + 0.5 * self._chance.random())
        self._pause_s = min(2 * self._pause_s, PAUSE_LONGEST_S)
        return pause_s

    def begin_anew(self) -> None:
        """Note that the coordinator has answered."""
        self._pause_s = PAUSE_FIRST_S
