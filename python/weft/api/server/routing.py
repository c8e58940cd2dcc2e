"""Finds the route of a request: by dictionary for plain paths, and by a short search for paths with parameters.

This is faster than matching one regular expression per route.
"""

import re
from collections.abc import Iterable
from typing import Any, Final
from urllib.parse import unquote

import msgspec

from weft.api.errors import Family
from weft.api.replaced_routes import replacement_for
from weft.api.routes import Route
from weft.api.server.request import Handler
from weft.model.errors import MethodNotAllowed, RouteNotFound

_POOLS_SEGMENT: Final = "v2"
"""The first segment of all paths of the node API, and of no other API."""


class Bound:
    """A route with its handler and a prepared decoder. A closed route refuses requests without decoding them."""

    __slots__ = ("decoder", "empty_body", "handler", "is_closed", "route")

    def __init__(self, route: Route, handler: Handler, *, is_closed: bool = False) -> None:
        self.route = route
        self.handler = handler
        self.is_closed = is_closed
        decodes = route.body is not None and not is_closed
        self.decoder: msgspec.json.Decoder[Any] | None = (
            msgspec.json.Decoder(route.reads or route.body) if decodes else None
        )
        # If a route's body has no required content, a missing body counts as `{}`.
        self.empty_body: Final = b"" if route.body is None or route.body.__struct_fields__ else b"{}"


class _Template:
    """A path with parameters, split into segments."""

    __slots__ = ("by_method", "fixed", "parameters")

    def __init__(self, segments: list[str]) -> None:
        self.fixed = [(index, text) for index, text in enumerate(segments) if not text.startswith("{")]
        self.parameters = [(index, text[1:-1]) for index, text in enumerate(segments) if text.startswith("{")]
        self.by_method: dict[str, Bound] = {}

    def match(self, segments: list[str]) -> dict[str, str] | None:
        """The parameters if the path matches, otherwise None."""
        for index, text in self.fixed:
            if segments[index] != text:
                return None
        return {name: segments[index] for index, name in self.parameters}


class RouteTable:
    """Finds routes by method and path."""

    def __init__(self, routes: Iterable[Bound]) -> None:
        self._plain: dict[str, dict[str, Bound]] = {}
        self._templates: dict[int, dict[str, _Template]] = {}
        for bound in routes:
            path, method = bound.route.path, bound.route.method
            if "{" not in path:
                self._plain.setdefault(path, {})[method] = bound
                continue
            segments = path.split("/")
            by_path = self._templates.setdefault(len(segments), {})
            by_path.setdefault(path, _Template(segments)).by_method[method] = bound

    def find(self, method: str, path: str, raw_path: bytes = b"") -> tuple[Bound, dict[str, str]]:
        """Find a route and its path parameters. Raises `RouteNotFound` or `MethodNotAllowed`.

        `raw_path` is the undecoded path: an escaped slash in it belongs to a parameter and separates nothing.
        """
        if b"%2f" in raw_path.lower():
            escaped = [unquote(segment) for segment in raw_path.decode("latin-1").partition("?")[0].split("/")]
            for template in self._templates.get(len(escaped), {}).values():
                bound = template.by_method.get(method)
                if bound is None or not bound.route.takes_slashes:
                    continue
                if (parameters := template.match(escaped)) is not None:
                    return bound, parameters
        if (plain := self._plain.get(path)) is not None:
            return self._choose(plain, method, path), {}
        segments = path.split("/")
        for template in self._templates.get(len(segments), {}).values():
            if (parameters := template.match(segments)) is not None:
                return self._choose(template.by_method, method, path), parameters
        advice = replacement_for(path)
        raise RouteNotFound(f"there is no route {path}" + (f": {advice}" if advice else ""))

    def family_near(self, path: str) -> Family:
        """The API whose error form to use for a path without a route: that of similar routes, if they agree."""
        segments = path.split("/")
        if segments[1:2] == [_POOLS_SEGMENT]:
            return Family.POOLS
        by_methods = [self._plain.get(path, {})]
        by_methods += [
            one.by_method for one in self._templates.get(len(segments), {}).values() if one.match(segments) is not None
        ]
        families = {bound.route.family for by_method in by_methods for bound in by_method.values()}
        return families.pop() if len(families) == 1 else Family.WEFT

    @staticmethod
    def _choose(by_method: dict[str, Bound], method: str, path: str) -> Bound:
        bound = by_method.get("GET" if method == "HEAD" else method)
        if bound is None:
            allowed = sorted(by_method)
            raise MethodNotAllowed(f"{path} supports {', '.join(allowed)}, not {method}", allowed=allowed)
        return bound


def is_same_path(full_path: bytes, path: str) -> bool:
    """Whether a path from a header is the requested one, with its slashes escaped or not.

    Otherwise a request could reach a route that a proxy does not let through. Proxies merge slashes that follow each
    other.
    """
    return _merge_slashes(unquote(full_path.decode("latin-1"))) == _merge_slashes(path)


def _merge_slashes(path: str) -> str:
    return re.sub("//+", "/", path)
