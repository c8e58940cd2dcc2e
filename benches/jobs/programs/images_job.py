"""Images: a stack of 400 microscopy frames is smoothed, corrected for its background, and segmented."""

import numpy as np
from inputs import RANDOM, report, scaled
from scipy import ndimage

frames = RANDOM.integers(900, 1100, size=(scaled(400, 4), 768, 1024), dtype=np.uint16)
smooth = np.empty(frames.shape, np.float32)
for frame, into in zip(frames, smooth, strict=True):
    ndimage.uniform_filter(frame, 5, output=into)
smooth -= smooth.mean(axis=0)
report("projection", smooth.max(axis=0))
labelled = (ndimage.label(frame > 25) for frame in smooth)
report("spots", [(count, raw[labels > 0].sum()) for (labels, count), raw in zip(labelled, frames, strict=True)])
