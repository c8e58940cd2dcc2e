"""Every feature through every interface, compared with what a user would otherwise use."""
