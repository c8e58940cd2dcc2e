"""The part of a node or a coordinator in a rotation of the cluster's secret. Decision 41 explains the protocol."""
