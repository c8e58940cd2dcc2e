"""Transfers between endpoints, and the choice of their transport."""
