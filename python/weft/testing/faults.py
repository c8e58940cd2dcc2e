"""Injects faults: after a countdown, with a probability, or until they are removed.

disk.refuses = Fault(random, chance=0.1)      # one append in ten
memory.full = Fault.after(3)                  # the fourth reservation, once
memory.full = Fault.lasting()                 # every one, until it is mended
"""

import random


class Fault:
    """Decides at each call whether a fault occurs."""

    def __init__(self, rng_of: random.Random | None = None, *, rng: float = 0.0) -> None:
        self._random = rng_of
        self.rng = rng
        self.countdown: int | None = None
        self.struck_count = 0

    @classmethod
    def after(cls, count: int) -> "Fault":
        """Occurs once, after `count` calls without a fault."""
        fault = cls()
        fault.countdown = count
        return fault

    @classmethod
    def lasting(cls) -> "Fault":
        """Occurs every time."""
        return cls(rng=1.0)

    def mend(self) -> None:
        """Remove the fault."""
        self.rng, self.countdown = 0.0, None

    def strikes(self) -> bool:
        """Whether it occurs this time."""
        if self.countdown is not None:
            self.countdown -= 1
            if self.countdown >= 0:
                return False
            self.countdown = None
            self.struck_count += 1
            return True
        if self.rng <= 0.0:
            return False
        if self.rng < 1.0 and (self._random is None or self._random.random() >= self.rng):
            return False
        self.struck_count += 1
        return True
