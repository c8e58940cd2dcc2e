"""Values that are published under a name: `Cluster.share` and `Cluster.shared`."""
