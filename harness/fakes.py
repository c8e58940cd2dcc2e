"""A clock, a source of randomness and a secret for tests."""

from collections.abc import Callable

from weft.model.keyring import Keyring

SECRET = b"a secret for tests"
KEYRING = Keyring((SECRET,))


class FakeClock:
    """A clock that only tests advance."""

    def __init__(self) -> None:
        self.ms = 1_700_000_000_000
        self.wall_offset_ms = 0
        """By how much the wall clock differs from the monotonic clock."""
        self.on_advance: list[Callable[[], None]] = []
        """Called after each `advance`, for processes that watch the time while they run."""

    def now_ms(self) -> int:
        return self.ms + self.wall_offset_ms

    def monotonic_ms(self) -> int:
        return self.ms

    def advance(self, ms: int) -> None:
        """Let time pass while the processes run."""
        self.suspend(ms)
        for callback in self.on_advance:
            callback()

    def suspend(self, ms: int) -> None:
        """Let time pass while the processes are suspended."""
        self.ms += ms


class CountingRandom:
    """Random bytes that are the same in each run: a counter, so that all draws differ."""

    def __init__(self) -> None:
        self.draws = 0

    def draw(self, size_bytes: int) -> bytes:
        self.draws += 1
        return self.draws.to_bytes(8, "big").ljust(size_bytes, b"\0")[:size_bytes]
