"""SQLite: look-ups in an in-memory table of 2 million rows. The newest quarter gets 99% of them."""

import hashlib
import random
import sqlite3
import sys

SCALE = float(sys.argv[1])
ROWS, LOOK_UPS = max(1_000, round(2_000_000 * SCALE)), round(5_000_000 * SCALE)

rng, digest = random.Random(1), hashlib.sha256()
database = sqlite3.connect(":memory:")
database.execute("CREATE TABLE events (id INTEGER PRIMARY KEY, payload BLOB)")
database.executemany("INSERT INTO events VALUES (?, ?)", ((row, rng.randbytes(200)) for row in range(ROWS)))
for _ in range(LOOK_UPS):
    first = ROWS - ROWS // 4 if rng.random() < 0.99 else 0
    digest.update(
        *database.execute("SELECT payload FROM events WHERE id = ?", (rng.randrange(first, ROWS),)).fetchone()
    )
print(digest.hexdigest())
