"""Restricts a follower to the requests that it can answer from its state; for others it names the writer.

Heartbeats and reports reach only the writer and stay in its memory, so a follower would give wrong answers about them.
Followers answer only the operations listed here, so a new route is the writer's until it is added.
"""

from collections.abc import Awaitable, Mapping
from typing import Any, Final

from weft.api.server import Call, Handler
from weft.coordinator.writer.writer import Writer

FROM_STATE: Final = frozenset(
    {
        "complain_of_writer",
        "get_range",
        "list_endpoints",
        "list_items",
        "list_names",
        "list_objects",
        "list_quotas",
        "list_receipts",
        "list_regions",
        "list_risks",
        "list_storage_nodes",
        "locate_name",
        "place_key",
        "poll_member",
        "show_chain",
        "show_cluster",
        "show_committee",
        "show_endpoint",
        "show_health",
        "show_item",
        "show_metrics",
        "show_name",
        "show_object",
        "show_page",
        "show_receipt",
        "show_region",
        "show_risk",
        "show_scheduler_config",
        "show_state",
        "show_storage_node",
        "show_system_info",
        "show_ui",
        "rebuild_state",
        "take_peer_message",
        "watch_events",
    }
)
"""The operations that every coordinator answers, each from its own state and with that state's position."""

OF_ANY_MEMBER: Final = frozenset({"configure_scheduler", "register_object", "register_storage_node"})
"""The writes that every member of a chain accepts, because they need no heartbeats."""

WITHOUT_LOG: Final = frozenset({"place_job", "renew_job"})
"""The operations that change only the writer's memory. After another coordinator has begun a term, the log refuses
commands of the old writer, but not these. So its lease must hold.

Heartbeats are not among them: when the journal is out for every coordinator, nodes must not be taken for lost.
"""


def answer_from_state(handlers: Mapping[str, Handler], writer: Writer, *, in_chain: bool = False) -> dict[str, Handler]:
    """Wrap the handlers so that a follower refuses all operations except those in `FROM_STATE` and `OF_ANY_MEMBER`."""
    return {
        operation: handler
        if operation in FROM_STATE or (in_chain and operation in OF_ANY_MEMBER)
        else _if_leader(handler, writer, needs_lease=operation in WITHOUT_LOG)
        for operation, handler in handlers.items()
    }


def _if_leader(handler: Handler, writer: Writer, *, needs_lease: bool) -> Handler:
    def answer(call: Call) -> Awaitable[Any]:
        if not writer.is_leader:
            raise writer.refusal()
        if needs_lease:
            writer.check_lease()
        return handler(call)

    return answer
