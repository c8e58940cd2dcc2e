"""A database in memory: rows are written, indexed, and joined with themselves in an order that jumps about."""

import sqlite3
import sys

SCALE = float(sys.argv[1])
ROWS = int(400_000 * SCALE)

base = sqlite3.connect(":memory:")
base.execute("create table visits (id integer primary key, who integer, what text)")
rows = ((row, row * 7919 % ROWS, f"{row * 2654435761 % 2**32:08x}" * 8) for row in range(ROWS))
base.executemany("insert into visits values (?, ?, ?)", rows)
base.execute("create index of_whom on visits (who)")
print(base.execute("select sum(length(b.what)), count(*) from visits a join visits b on b.id = a.who").fetchone())
print(base.execute("select what, who from visits order by what limit 20").fetchall())
