"""A point cloud: twelve scans of 1.5 million points are measured with k-d trees, joined, and counted by cell."""

import numpy as np
from inputs import RANDOM, report, scaled
from scipy.spatial import KDTree

scans = [RANDOM.normal(3 * number, 1, (1_500_000, 3)) for number in range(scaled(12, 1))]
trees = [KDTree(scan, balanced_tree=False) for scan in scans]
report("spacing", [tree.query(scan[::40], k=4)[0].mean() for tree, scan in zip(trees, scans, strict=True)])
cloud = np.concatenate(scans)
cells = ((cloud - cloud.min(axis=0)) * 20).astype(np.int32) @ np.array([1 << 24, 1 << 12, 1])
report("cells", np.unique(cells, return_counts=True)[1])
