"""The words for the health of data. Only the coordinator chooses among them; everything else shows its choice."""

from typing import Final, Literal

Health = Literal["lost", "unreachable", "unknown", "degraded", "healthy"]
"""Worst first.

lost          a part has no replica any more, or mixes old and new pages
unreachable   a part is only on machines that do not respond
unknown       a machine that holds a part has not reported to this coordinator yet
degraded      all can be read, but a part has fewer reachable replicas than it should
healthy       all replicas are reachable
"""

Condition = Health | Literal["planned", "deleting", "failed"]
"""The health of a region, or its state while it has no content."""

HEALTHS: Final[tuple[Health, ...]] = ("lost", "unreachable", "unknown", "degraded", "healthy")
