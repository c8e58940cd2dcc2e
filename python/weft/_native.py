"""Stands in for the Rust core until that is built. Python prefers the extension module of the same name."""

from weft.runtime.native_core import CoreMissingError, describe_missing_core

raise CoreMissingError(describe_missing_core("this feature"), name=__name__)
