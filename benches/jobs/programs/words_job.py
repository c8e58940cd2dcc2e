"""Python objects: 120,000 documents are split into words, indexed, and searched."""

import random
from collections import defaultdict
from itertools import accumulate

from inputs import scaled

rng = random.Random(11)
vocabulary = [f"w{number:x}" for number in range(200_000)]
weights = list(accumulate(1 / rank for rank in range(1, len(vocabulary) + 1)))
texts = [" ".join(rng.choices(vocabulary, cum_weights=weights, k=120)) for _ in range(scaled(120_000))]
documents = [text.split() for text in texts]
index = defaultdict(list)
for number, words in enumerate(documents):
    for word in set(words):
        index[word].append(number)
for _ in range(300):
    first, second = rng.sample(vocabulary[:2_000], 2)
    found = sorted(set(index[first]) & set(index[second]))[:10]
    print([(number, documents[number].count(first)) for number in found])
