"""Raises the limit on open files: a region needs about ten descriptors, an endpoint more."""

import functools
import resource

_ENOUGH = 65_536
"""A higher limit would slow down programs that close every possible descriptor before they start another program."""
LENDER_FILES = 262_144
"""Two for each of a lender's 65,536 extents, and its connections, rounded up."""


@functools.cache
def raise_open_files_limit(enough: int = _ENOUGH) -> None:
    """Raise the soft limit towards the hard one, as other runtimes do. Systems usually start programs with 1 024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = enough if hard == resource.RLIM_INFINITY else min(hard, enough)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
