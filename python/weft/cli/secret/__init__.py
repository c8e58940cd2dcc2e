"""`weft secret`: rotates the cluster's secret, and shows who holds it."""
