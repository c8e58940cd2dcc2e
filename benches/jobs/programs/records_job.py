"""Python objects: 2.4 million lines of JSON are parsed, grouped, sorted and summarized."""

import json
import random
from collections import Counter, defaultdict

from inputs import scaled

rng, count = random.Random(7), scaled(2_400_000)
lines = (
    f'{{"user": "u{rng.randrange(count // 20)}", "path": "/item/{rng.randrange(50_000)}", "ms": {rng.random() * 900}}}'
    for _ in range(count)
)
records = [json.loads(line) for line in lines]
by_user = defaultdict(list)
for record in records:
    by_user[record["user"]].append(record["ms"])
print(sorted((max(times), user) for user, times in by_user.items())[-5:])
print(Counter(record["path"] for record in records).most_common(5))
print([record["user"] for record in sorted(records, key=lambda record: record["ms"])[:5]])
