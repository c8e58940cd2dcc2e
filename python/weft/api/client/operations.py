"""The methods of `Client` and `AsyncClient` that follow from the route table.

Type checkers and editors cannot see methods that are made at run time. They read `operations.pyi`, which
`python -m tests.house.references` writes from the same signatures.
"""

from weft.api.client.route_methods import with_route_methods


@with_route_methods
class Operations:
    """The operations as methods, for a class that has `call`."""


AsyncOperations = Operations
"""The same methods return what an asynchronous `call` does. Only their types differ."""
