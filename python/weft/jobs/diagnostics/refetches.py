"""Says how often a job has fetched its memory, and how much less it would with more."""

from weft.model.constants import PAGE_BYTES
from weft.model.sizes import format_size


def count_refetches(fetched_pages: int, peak_bytes: int) -> float:
    """How often each page was fetched, on average over the job's peak."""
    return fetched_pages * PAGE_BYTES / max(peak_bytes, PAGE_BYTES)


def describe_refetches(fetched_pages: int, estimates: tuple[int, int], peak_bytes: int) -> str:
    """`estimates` are the pages that it would have fetched with a quarter more memory, and with a half more."""
    fetched, quarter, half = (format_size(pages * PAGE_BYTES) for pages in (fetched_pages, *estimates))
    return (
        f"It has fetched {fetched}, or each page {count_refetches(fetched_pages, peak_bytes):.1f} times; with a "
        f"quarter more local memory it would fetch roughly {quarter}, and with a half more {half}"
    )
