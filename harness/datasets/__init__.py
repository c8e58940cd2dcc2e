"""Sources of datasets, and a process that reads them."""
