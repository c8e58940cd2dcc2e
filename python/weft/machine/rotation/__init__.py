"""Leads a rotation of the cluster's secret. Its participants are in `weft.api.rotation`."""
