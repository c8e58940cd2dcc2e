"""Real inference engines on CPUs with Weft's cache and NIXL back end: `make test-engines`."""
