"""DuckDB: joins, aggregations and a text search over an in-memory table of 30 million rows."""

import duckdb
from inputs import THREADS, scaled

rows, users = scaled(30_000_000), scaled(3_000_000)
STATEMENTS = (
    f"""CREATE TABLE visits AS SELECT
        (hash(n) % {users})::BIGINT AS account, (hash(-n) % 40000)::INTEGER AS page,
        (n * 720 // {rows})::INTEGER AS hour, (hash(3 * n) % 150000)::BIGINT AS size,
        '/item/' || hash(5 * n) % 90000000 AS path
    FROM range({rows}) AS numbers(n)""",
    f"CREATE TABLE accounts AS SELECT n AS account, (hash(n) % 180)::INTEGER AS country FROM range({users}) AS t(n)",
    "SELECT country, sum(size) FROM visits JOIN accounts USING (account) GROUP BY country ORDER BY country",
    "SELECT account, sum(size) AS total FROM visits GROUP BY account ORDER BY total DESC, account LIMIT 20",
    "SELECT count(*) FROM visits WHERE contains(path, '404')",
    "SELECT count(DISTINCT (account, page)) FROM visits WHERE hour >= 648",
)

# DuckDB would take its limit from the cgroup, and spill by itself in some modes only.
with duckdb.connect(config={"threads": THREADS, "memory_limit": "1TB"}) as database:
    database.execute("SET enable_progress_bar = false")
    for statement in STATEMENTS:
        print(database.execute(statement).fetchall())
