"""A merge and a group-by of tables in pandas."""

import sys

import numpy
import pandas

SCALE = float(sys.argv[1])
ROWS = int(1_500_000 * SCALE)

rng = numpy.random.default_rng(1)
sales = pandas.DataFrame({"shop": rng.integers(0, 50_000, ROWS), "price": rng.integers(1, 900, ROWS)})
shops = pandas.DataFrame({"shop": numpy.arange(50_000), "city": rng.integers(0, 400, 50_000)})
merged = sales.merge(shops, on="shop")
print(merged.groupby("city")["price"].agg(["sum", "count", "max"]).head(20))
print(merged.sort_values(["price", "shop"]).iloc[:: ROWS // 10].to_string(index=False))
