"""LightGBM: bins 2 million rows of 100 features, and trains a classifier on them."""

import lightgbm
import numpy as np
from inputs import RANDOM, THREADS, report, scaled

features = RANDOM.random((scaled(2_000_000), 100), dtype=np.float32)
labels = features[:, :8].mean(axis=1) + features[:, 8] * features[:, 9] > 0.75
parameters = {
    "objective": "binary",
    "num_threads": THREADS,
    "deterministic": True,
    "force_col_wise": True,
    "verbosity": -1,
}
booster = lightgbm.train(parameters, lightgbm.Dataset(features, labels), num_boost_round=12)
report("scores", np.round(booster.predict(features[: scaled(100_000)]), 6))
