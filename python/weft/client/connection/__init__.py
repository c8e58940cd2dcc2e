"""What all handles of a cluster share: its address, its credentials, the session and the transfer endpoint."""
