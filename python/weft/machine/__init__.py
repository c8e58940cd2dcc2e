"""A machine's part in a cluster: the daemon of `weft up`, joining and leaving, and the rotation of the secret."""
