"""Regions as programs use them: attaching, leases, layouts, and what ends an attachment."""
