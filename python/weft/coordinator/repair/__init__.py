"""Keeps the wanted replicas of objects and extents, and moves extents between lenders."""
