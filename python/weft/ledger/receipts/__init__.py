"""Makes and verifies the receipts that a committee of coordinators signs together."""
