"""The HTTP handlers for names of objects: give, show, list and remove them."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from msgspec import UNSET

from weft.api.fields import copy_fields, iso_time
from weft.api.names import NameInfo, NameList, NameLocation, NameRemoved
from weft.api.server import Call
from weft.coordinator.handlers.objects import object_info
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.object_names import existing_name, named_by
from weft.ledger.core.sorted_table import OrderedKeys
from weft.ledger.core.state import Draft
from weft.model.commands import NameObject, UnnameObject
from weft.model.events import Event, ObjectDeleted, ObjectNamed
from weft.model.object import parse_object_hash
from weft.model.object_name import NamedObject, ObjectName, parse_object_name

_AFTER_ALL: Final = "\U0010ffff"
"""Sorts after every letter of a name."""


class NameHandlers:
    """Handles requests for names."""

    def __init__(self, writer: Writer, repair: ObjectRepair) -> None:
        self._writer = writer
        self._repair = repair
        self._ordered: OrderedKeys[ObjectName] | None = None
        self._listed: set[ObjectName] = set()

    async def name_object(self, call: Call) -> NameInfo:
        """POST /names."""
        name = parse_object_name(call.body.name)
        command = copy_fields(call.body, NameObject, name=name, object_hash=parse_object_hash(call.body.hash))
        answer = await self._writer.submit(command, call.cause)
        self._replan_after_deletion(answer.events)
        # The state may already have another program's later version.
        for event in answer.events:
            if isinstance(event, ObjectNamed):
                return self._describe(named_by(event))
        return self._describe(existing_name(self._writer.state, name))

    async def show_name(self, call: Call) -> NameInfo:
        """GET /names/{object_name}."""
        return self._describe(existing_name(self._writer.state, parse_object_name(call.path["object_name"])))

    async def locate_name(self, call: Call) -> NameLocation:
        """GET /objects/named."""
        named = existing_name(self._writer.state, parse_object_name(call.query.name))
        stored = self._writer.state.objects.get(named.object_hash)
        found = None if stored is None or stored.deleting else object_info(stored, self._repair.nodes)
        return NameLocation(named=self._describe(named), object=found)

    async def unname_object(self, call: Call) -> NameRemoved:
        """DELETE /names/{object_name}."""
        command = UnnameObject(
            name=parse_object_name(call.path["object_name"]),
            with_object=call.query.with_object,
            expected=UNSET if call.query.expected is None else parse_object_hash(call.query.expected),
        )
        answer = await self._writer.submit(command, call.cause)
        return NameRemoved(name=command.name, object_deleted=self._replan_after_deletion(answer.events))

    async def list_names(self, call: Call) -> NameList:
        """GET /names, a page of them."""
        query, names = call.query, self._writer.state.names
        folder = f"{query.under.strip('/')}/" if query.under.strip("/") else ""
        own = names.get(ObjectName(query.under)) if query.itself else None
        below = self._below(folder, query.after, is_shallow=query.shallow)
        page = list(islice(chain([] if own is None else [self._describe(own)], below), query.limit + 1))
        return NameList(names=page[: query.limit], next=page[query.limit - 1].name if len(page) > query.limit else None)

    def _below(self, folder: str, after: str, *, is_shallow: bool) -> Iterator[NameInfo]:
        """The names that begin with `folder` and follow `after`."""
        following = self._in_order().after(max(after, folder))
        while (name := next(following, None)) is not None and name.startswith(folder):
            info = self._describe(existing_name(self._writer.state, name))
            yield info
            if is_shallow and info.is_file and (slash := name.find("/", len(folder))) >= 0:
                following = self._in_order().after(name[: slash + 1] + _AFTER_ALL)

    def _replan_after_deletion(self, events: Iterable[Event]) -> bool:
        """Have the copies of a deleted object removed soon; returns whether there is one."""
        is_deleted = any(isinstance(event, ObjectDeleted) for event in events)
        if is_deleted:
            self._repair.replan_when_due()
        return is_deleted

    def _describe(self, named: NamedObject) -> NameInfo:
        stored = self._writer.state.objects.get(named.object_hash)
        return NameInfo(
            name=named.name,
            hash=named.object_hash,
            size=None if stored is None or stored.deleting else stored.size_bytes,
            named_at=iso_time(named.named_at_ms),
            attributes=named.attributes,
        )

    def _in_order(self) -> OrderedKeys[ObjectName]:
        """The names in order, kept from the first time that they are listed."""
        if self._ordered is None:
            self._listed = set(self._writer.state.names.keys())
            self._ordered = OrderedKeys(self._listed)
            self._writer.listen(self._on_merged)
        return self._ordered

    def _on_merged(self, draft: Draft, _: list[Event]) -> None:
        assert self._ordered is not None, "this listens only once names were listed"
        for name in draft.names.changed:
            if name in draft.names and name not in self._listed:
                self._listed.add(name)
                self._ordered.add(name)
            elif name not in draft.names and name in self._listed:
                self._listed.remove(name)
                self._ordered.remove(name)
