"""Shell completion of names that only the coordinator knows: regions, nodes and objects.

What if the coordinator does not answer? A person is typing and waits, so completion soon gives up and offers nothing.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Any, Final

import click
from click.shell_completion import CompletionItem

from weft.client.cluster import Cluster, connect
from weft.model.errors import WeftError

Source = Callable[[Cluster, str], Iterable[str]]

_TIMEOUT_S: Final = 0.5
_OFFERED_MAX: Final = 200
"""Shells ask before they show more than about a hundred words."""


def _regions(cluster: Cluster, beginning: str) -> Iterable[str]:  # noqa: ARG001
    return (region.info.alias or region.name for region in cluster.regions())


def _nodes(cluster: Cluster, beginning: str) -> Iterable[str]:  # noqa: ARG001
    return (str(member.node_id) for member in cluster.describe().members)


def _objects(cluster: Cluster, beginning: str) -> Iterable[str]:
    """Name; hashes once some digits are typed, because a hash tells a person nothing."""
    yield from (named.name for named in cluster.names(beginning.rpartition("/")[0]))
    if beginning:
        yield from (found.hash for found in cluster.ask(cluster.coordinator.objects(after=beginning, limit=20)).objects)


_OF_REGIONS: Final = ("show", "seal", "unseal", "detach", "save")
_COMPLETED: Final[Mapping[tuple[str, ...], tuple[str, Source]]] = {
    **{("region", command): ("name", _regions) for command in _OF_REGIONS},
    ("region", "delete"): ("names", _regions),
    ("save",): ("name", _regions),
    ("region", "copy"): ("source", _regions),
    ("node", "drain"): ("node_id", _nodes),
    ("node", "resume"): ("node_id", _nodes),
    ("node", "remove"): ("node_id", _nodes),
    ("get",): ("hash", _objects),
    ("object", "locate"): ("hash", _objects),
    ("object", "remove"): ("hash", _objects),
    ("object", "names"): ("folder", _objects),
}
"""For each command, the argument that is completed, and where its values come from."""


class _Known(click.ParamType):  # type: ignore[type-arg]  # Generic only in recent versions.
    """A text whose possible values the coordinator knows."""

    name = "text"

    def __init__(self, source: Source) -> None:
        self._source = source

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ARG002
        """Any text is accepted: the command says what is wrong with it."""
        return value

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:  # noqa: ARG002
        """The values that begin like this."""
        try:
            with connect(ctx.params.get("coordinator"), timeout=_TIMEOUT_S) as cluster:
                matching = (one for one in self._source(cluster, incomplete) if one.startswith(incomplete))
                return [CompletionItem(one) for one in islice(matching, _OFFERED_MAX)]
        except WeftError:
            return []


def add_completion(program: click.Group) -> None:
    """Let the shell complete the arguments of the table above."""
    context = click.Context(program)
    for path, (argument, source) in _COMPLETED.items():
        command: click.Command | None = program
        for name in path:
            assert isinstance(command, click.Group), "only a group has commands"
            command = command.get_command(context, name)
        assert command is not None, f"there is no command {' '.join(path)}"
        [completed] = [parameter for parameter in command.params if parameter.name == argument]
        completed.type = _Known(source)
