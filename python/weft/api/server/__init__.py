"""Serves a route table over HTTP, for every process that answers requests."""

from weft.api.server.app import Service, build_app
from weft.api.server.auth import Gate
from weft.api.server.cross_origin import CrossOriginGuard
from weft.api.server.request import Call, Content, Handler, Stream

__all__ = ["Call", "Content", "CrossOriginGuard", "Gate", "Handler", "Service", "Stream", "build_app"]
