"""Reports which extents of a region a program reads most. The coordinator moves those nearer."""

import heapq
from collections.abc import Sequence

from weft.api.regions import EXTENT_READS_MAX, ExtentReads


class MostReadExtents:
    """What was read of one attachment's region, as far as it was reported."""

    def __init__(self) -> None:
        self._reported: Sequence[tuple[int, int, int]] = []

    def since_last_report(self, counts: Sequence[tuple[int, int, int]]) -> list[ExtentReads]:
        """The extents that were read most since the last call, with the mean time of those reads.

        `counts` has for each extent how often it was read, how many of these reads were timed, and their microseconds.
        """
        before, self._reported = self._reported, counts
        grown = []
        for index, (reads, timed, timed_us) in enumerate(counts):
            earlier = before[index] if index < len(before) else (0, 0, 0)
            if reads > earlier[0]:
                timed_now = timed - earlier[1]
                read_us = (timed_us - earlier[2]) / timed_now if timed_now else 0.0
                grown.append(ExtentReads(index, reads - earlier[0], round(read_us, 1)))
        return heapq.nlargest(EXTENT_READS_MAX, grown, key=lambda report: report.reads)
