"""Restores a lost log from layers or a damaged journal, or begins a new one if an operator says so.

This package decides when a log is restored, from where, and what happens to the old files. The log itself is put
together by `weft.ledger.availability.log_assembly`.
"""
