"""Closes objects at the end of a `with` block."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Protocol, Self


class Closeable(ABC):
    """Closes at the end of a `with` block, however it ends."""

    @abstractmethod
    def close(self) -> None:
        """Close the object. Closing twice is harmless."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _ClosedAsync(Protocol):
    async def close(self) -> None: ...


@asynccontextmanager
async def closing[T: _ClosedAsync](thing: T) -> AsyncIterator[T]:
    """Like `contextlib.closing`, for journals, layers and others whose `close` is awaited."""
    try:
        yield thing
    finally:
        await thing.close()
