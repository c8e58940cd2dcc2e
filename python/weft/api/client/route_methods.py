"""Makes a method for each operation of the route table, with its signature and description."""

import inspect
from collections.abc import Callable
from typing import Any, Final

import msgspec

from weft.api.client.call import path_names
from weft.api.client.operation_docs import docstring_of
from weft.api.routes import ROUTES, Route
from weft.model.errors import BadArgument

ALIASES: Final = {
    # The cluster API.
    "create_cluster": "found_cluster",
    "get_cluster": "show_cluster",
    "get_endpoint": "show_endpoint",
    "list_all_endpoints": "list_endpoints",
    # The node API.
    "heartbeat_node": "heartbeat",
    "deregister_node": "deregister_pool_node",
    # The storage API.
    "list_nodes": "list_storage_nodes",
    "get_node": "show_storage_node",
    "get_node_stats": "show_node_stats",
    "update_node_stats": "take_node_stats",
    "get_placement": "place_key",
    "schedule_workload": "schedule",
    "set_scheduler_config": "configure_scheduler",
    "get_object": "show_object",
    "get_da_metrics": "show_da_metrics",
    "get_da_routing": "show_da_routing",
    "get_fallback_status": "show_fallback_status",
    "get_pending_blobs": "list_fallback_pending",
    "trigger_reconciliation": "reconcile",
    "get_consistency_report": "compare_layers",
    "health_check": "show_health",
    "readiness_check": "show_ready",
    "system_info": "show_system_info",
}
"""The names that the documents of the three APIs have for operations."""

_ROUTES: Final = {route.operation: route for route in ROUTES}


def signature_of(route: Route) -> inspect.Signature:
    """The path's parameters, which may be given by position, then the fields of the body and the query."""
    kind = inspect.Parameter
    parameters = [kind("self", kind.POSITIONAL_OR_KEYWORD)]
    parameters += [kind(name, kind.POSITIONAL_OR_KEYWORD, annotation=str | int) for name in path_names(route.operation)]
    for field in (field for part in (route.body, route.query) if part for field in msgspec.structs.fields(part)):
        default = kind.empty if field.required else ... if field.default is msgspec.NODEFAULT else field.default
        parameters.append(kind(field.name, kind.KEYWORD_ONLY, default=default, annotation=field.type))
    if route.method == "GET":
        parameters.append(kind("at_least", kind.KEYWORD_ONLY, default=None, annotation=int | None))
    parameters.append(kind("timeout", kind.KEYWORD_ONLY, default=None, annotation=float | None))
    return inspect.Signature(parameters, return_annotation=route.reply)


class _Operation:
    """Becomes a method when it is first used, because making all signatures would slow down every program's start."""

    def __init__(self, kind: type, name: str, route: Route) -> None:
        self._kind, self._name, self._route = kind, name, route

    def __get__(self, client: object, owner: type) -> Callable[..., Any]:
        name, route, in_path = self._name, self._route, path_names(self._route.operation)

        def method(self: Any, *path: str | int, **values: Any) -> Any:
            by_position = dict(zip(in_path, path, strict=False))
            if len(path) > len(in_path) or by_position.keys() & values.keys():
                raise BadArgument(
                    f"{name} takes ({', '.join(in_path)}) positionally and all other arguments by keyword, each once"
                )
            return self.call(route.operation, **by_position, **values)

        method.__name__, method.__qualname__ = name, f"{self._kind.__name__}.{name}"
        method.__doc__ = docstring_of(route)
        vars(method)["__signature__"] = signature_of(route)
        # Not on `owner`: that may be a subclass, whose own method has called this one through `super()`.
        setattr(self._kind, name, method)
        bound: Callable[..., Any] = method.__get__(client, owner)
        return bound


def with_route_methods(kind: type) -> type:
    """Give a class that has `call` a method for each operation and each alias."""
    for name, operation in ({name: name for name in _ROUTES} | ALIASES).items():
        setattr(kind, name, _Operation(kind, name, _ROUTES[operation]))
    return kind
