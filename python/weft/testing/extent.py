"""A test double of one extent: a few pages, each a number, with what a lender promises about flushes.

It follows `rust/transport/src/lender/store.rs`. What a writer has not flushed is taken back when a newer generation
begins. A copy takes writes while its content arrives page by page, and only pages that no writer has written since are
replaced.
"""

import random
from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from weft.model.errors import Busy

PAGES: Final = 3
"""Enough for content that is half copied or half flushed."""


class FlushStep(StrEnum):
    """What a writer reports to a lender: writes will follow without a flush, a flush begins, a flush is complete."""

    KEEP = "keep"
    BEGIN = "begin"
    COMMIT = "commit"


class ExtentDouble:
    """The content of an extent. A page that was never written is 0."""

    def __init__(self, *, is_copy: bool, rng: random.Random | None) -> None:
        self.torn = 0
        self.is_spoiled = False
        self._pages = [0] * PAGES
        self._is_copying = is_copy
        # The generation of a writer that has written to this copy since its last flush, or 0.
        self.unlogged_writer = 0
        # The writer's generation, and what pages held before it wrote them without a flush.
        self._kept: tuple[int, dict[int, int]] | None = None
        self._is_flushing = False
        self._random = rng or random.Random(0)

    @property
    def content(self) -> tuple[int, ...] | None:
        """All pages, or None while this is a copy without its content."""
        return None if self._is_copying else tuple(self._pages)

    def content_at(self, lowest: int) -> tuple[int, ...] | None:
        """The same once older writers than this generation are refused."""
        if self.content is None or self._kept is None or self._kept[0] >= lowest:
            return self.content
        return tuple(self._kept[1].get(page, value) for page, value in enumerate(self._pages))

    def read(self, page: int) -> int:
        """The content of a page. Raises Busy if this is a copy without its content, or with useless content."""
        if self._is_copying or self.is_spoiled:
            raise Busy("the extent is still being copied")
        return self._pages[page]

    def write(self, page: int, value: int) -> None:
        """Store a page."""
        self._pages[page] = value

    def note_step(self, step: FlushStep, generation: int, pages: Iterable[int] = ()) -> None:
        """Note a step of a writer of this generation; `pages` are those to keep."""
        if step is FlushStep.COMMIT:
            self._kept, self._is_flushing, self.unlogged_writer, self.torn = None, False, 0, 0
            return
        if self._is_copying:
            self.unlogged_writer = generation
            return
        if self._kept is None:
            self._kept = (generation, {})
        self._is_flushing = self._is_flushing or step is FlushStep.BEGIN
        for page in pages:
            self._kept[1].setdefault(page, self._pages[page])

    def take_back(self, lowest: int) -> None:
        """Take back what writers of older generations did not flush."""
        if 0 < self.unlogged_writer < lowest:
            self.is_spoiled = True
        if self._kept is None or self._kept[0] >= lowest:
            return
        if self._is_flushing:
            self.torn = self._random.getrandbits(52) | 1
        for page, value in self._kept[1].items():
            self._pages[page] = value
        self._kept, self._is_flushing = None, False

    def fill(self, page: int, value: int) -> None:
        """Store a page of another replica, unless a writer has written it here."""
        if self._pages[page] == 0:
            self._pages[page] = value

    def complete(self) -> None:
        """End copying: from now on it answers reads."""
        self._is_copying = False
