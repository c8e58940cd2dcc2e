"""pandas: a join, two aggregations and a sort over 16 million rows."""

import pandas as pd
from inputs import accounts, report, scaled, visits

users = scaled(2_000_000)
log, known = pd.DataFrame(visits(scaled(16_000_000), users)), pd.DataFrame(accounts(users))
table = log.merge(known, on="user")
report("traffic", table.groupby(["country", "hour"])["size"].sum())
report("largest", table.groupby("user")["size"].max())
report("order", table.sort_values("size", kind="stable")["user"])
