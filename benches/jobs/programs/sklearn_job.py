"""scikit-learn: standardizes 100,000 rows of 1,500 features, reduces them, and runs two classifiers."""

import numpy as np
from inputs import RANDOM, THREADS, report, scaled
from sklearn.decomposition import PCA
from sklearn.ensemble import RandomForestClassifier
from sklearn.neighbors import KNeighborsClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

CLASSES, TELLING = 10, 50

labels = RANDOM.integers(CLASSES, size=scaled(100_000))
features = RANDOM.random((len(labels), 1_500), dtype=np.float32)
features[:, :TELLING] += RANDOM.random((CLASSES, TELLING), dtype=np.float32)[labels]
reduction = make_pipeline(StandardScaler(), PCA(32, svd_solver="randomized", iterated_power=3, random_state=0))
reduced = reduction.fit_transform(features)
for classifier in (
    KNeighborsClassifier(15, n_jobs=THREADS),
    RandomForestClassifier(16, max_depth=10, n_jobs=THREADS, random_state=0),
):
    report(type(classifier).__name__, classifier.fit(reduced, labels).predict(reduced[::10]))
