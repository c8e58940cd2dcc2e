"""The log on availability layers, witnesses, and `weft ledger`."""
