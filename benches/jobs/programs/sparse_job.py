"""Sparse matrices: PageRank and connected components of a graph with 48 million edges, most of them short."""

import numpy as np
from inputs import RANDOM, report, scaled
from scipy import sparse
from scipy.sparse.csgraph import connected_components

nodes, degree = scaled(4_000_000), 12
sources = np.repeat(np.arange(nodes, dtype=np.int32), degree)
targets = ((sources + RANDOM.zipf(1.3, len(sources))) % nodes).astype(np.int32)
links = sparse.coo_array((np.full(len(sources), 1 / degree), (sources, targets)), shape=(nodes, nodes)).tocsr()
incoming, rank = links.T.tocsr(), np.full(nodes, 1 / nodes)
for _ in range(20):
    rank = 0.85 * (incoming @ rank) + 0.15 / nodes
report("rank", rank)
report("components", connected_components(links, connection="strong")[1])
