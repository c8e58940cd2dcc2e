"""The client library: `connect`, and from there clusters, regions, attachments and the pager.

Descriptions of clusters, regions and objects are the coordinator's own message types, in `weft.api`. Every process
that needs one module of this package runs this file, so it imports none of them.
"""

from weft.api.client.client import AsyncClient, Client

__all__ = ["AsyncClient", "Client"]
