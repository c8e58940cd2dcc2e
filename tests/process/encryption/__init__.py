"""TLS between clients, nodes and the coordinator."""
