"""File formats of arrays and tables, read and written in bounded memory. Nothing here uses the cluster."""
