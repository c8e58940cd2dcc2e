"""Reads the markers with which a test configures its fixtures."""

from typing import Any

import pytest


def settings_of(request: pytest.FixtureRequest, marker: str) -> dict[str, Any]:
    """Return the keyword arguments of a marker. Those on the test replace those on its file."""
    found = reversed(list(request.node.iter_markers(marker)))
    return {name: value for mark in found for name, value in mark.kwargs.items()}
