"""Polars: a join, three aggregations and a sort over 24 million rows."""

import polars as pl
from inputs import accounts, report, scaled, visits

users = scaled(3_000_000)
log, known = pl.DataFrame(visits(scaled(24_000_000), users)), pl.DataFrame(accounts(users))
table = log.join(known, on="user")
for columns in (("country", "hour"), ("user",), ("page",)):
    totals = table.group_by(columns).agg(pl.sum("size")).sort(columns)
    report("+".join(columns), totals["size"].to_numpy())
report("order", table.sort("size")["size"].gather_every(1_000).to_numpy())
