"""The memory of a region, as the measuring programs use it."""

import os
from collections.abc import Callable

import numpy as np

import weft
from benches.far.jobs import Words

Sample = dict[str, float]


def measured_in(
    name: str,
    size_bytes: int,
    share: float,
    measure: Callable[[weft.Attachment, Words], Sample],
) -> Sample:
    """What `measure` returns for a region of which only a share may be on this machine at a time.

    What it writes is discarded. It must keep neither the words nor a part of them.
    """
    with weft.connect(os.environ["WEFT_COORDINATOR"]) as cluster:
        region = cluster.region(name, size=size_bytes)
        attachment = region.attach("exclusive", local=int(size_bytes * share))
        sample = measure(attachment, attachment.numpy(np.int64))
        attachment.detach(flush=False)
    return sample
