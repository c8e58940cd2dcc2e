"""Genetics: 120,000 variants of 2,500 people are filtered and standardized, and their principal components found."""

import numpy as np
from inputs import RANDOM, report, scaled

frequencies = RANDOM.uniform(0.01, 0.5, scaled(120_000))
calls = np.stack([(RANDOM.random((2, 2_500), np.float32) < each).sum(axis=0, dtype=np.int8) for each in frequencies])
standard = calls[calls.mean(axis=1) > 0.1].astype(np.float32)
standard -= standard.mean(axis=1, keepdims=True)
standard /= np.sqrt(np.einsum("ij,ij->i", standard, standard))[:, None]
components = RANDOM.standard_normal((2_500, 10), np.float32)
for _ in range(3):
    components = np.linalg.qr(standard.T @ (standard @ components)).Q
report("components", components)
