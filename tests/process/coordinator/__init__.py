"""The coordinator as a process: restarts, failover, and its journal."""
