"""The event log: the state machine, the journals that order it, the layers that copy it, and its receipts."""
