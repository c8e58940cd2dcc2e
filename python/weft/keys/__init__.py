"""A machine's own key, and its part in a rotation of the cluster's secret. Decision 41 explains the protocol."""
