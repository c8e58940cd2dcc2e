"""Requests to the coordinator over HTTP, with retries. Programs and nodes both use this package."""
