"""Ends what killed programs of this machine have left attached.

A temporary region is deleted when its last attachment ends. The attachment of a killed program ends with its lease,
which may take an hour. But this machine knows at once that the program is gone. So its node ends such attachments, and
without a node the next program here does, when memory is short.
"""

import contextlib
import os
from collections.abc import Callable, Collection

from weft import config
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import Flow
from weft.api.regions import RegionInfo
from weft.client.connection.session import Session
from weft.client.regions.holder_lock import all_abandoned, forget, region_key
from weft.client.regions.region_layout import is_moving
from weft.model.errors import AttachmentNotFound, CapacityExceeded, QuotaExceeded, RegionInUse, RegionNotFound, TimedOut


def with_space[Answer](session: Session, plan: Callable[[], Answer]) -> Answer:
    """Plan a region. If the pool or the quota is full, free the memory of killed programs and plan it again.

    The coordinator advises to lend more with `weft node`, which is not what people of a machine with `weft up` typed.
    """
    try:
        try:
            return plan()
        except CapacityExceeded, QuotaExceeded:
            if not end_abandoned_regions(session):
                raise
            return plan()
    except CapacityExceeded as error:
        advice = error.message.replace("weft node --lend", config.lend_command(os.environ))
        raise CapacityExceeded(advice, **error.facts) from None


def end_abandoned_regions(session: Session) -> int:
    """Free the memory of temporary regions whose programs died on this machine, and return how many there were."""
    abandoned = all_abandoned()
    ended = session.ask(end_abandoned(session.coordinator, abandoned)) if abandoned else {}
    for name, region_id in ended.items():
        with contextlib.suppress(TimedOut):
            session.ask(session.coordinator.await_deletion(name, region_id=region_id))
    return len(ended)


def end_abandoned(coordinator: CoordinatorApi, abandoned: Collection[str]) -> Flow[dict[str, str]]:
    """End these attachments, and the temporary regions that only they use. Returns those regions' ids, by name.

    `abandoned` is from `all_abandoned`. The proof of an end is forgotten when the coordinator knows of it, not before.
    The writer of a lasting region is left to the next program, which says that unflushed writes are lost. But extents
    that move would wait for it.
    """
    ended = {}
    for info in (yield from coordinator.regions()).regions:
        ends_writer = info.temporary or is_moving(info.layout, info.replicas)
        dead = [
            held.attachment_id
            for held in info.attachments
            if held.attachment_id in abandoned and (ends_writer or held.mode != "exclusive")
        ]
        for attachment_id in dead:
            with contextlib.suppress(AttachmentNotFound, RegionNotFound):
                yield from coordinator.detach(info.name, attachment_id)
            forget(attachment_id)
        is_ended = bool(dead) and len(dead) == len(info.attachments)
        if region_key(info.name) in abandoned:
            is_ended = yield from _delete_of_dead_creator(coordinator, info)
            forget(region_key(info.name))
        if is_ended and info.temporary:
            ended[info.name] = info.region_id
    return ended


def _delete_of_dead_creator(coordinator: CoordinatorApi, info: RegionInfo) -> Flow[bool]:
    """Delete a region if it is temporary. Returns False if it stays for its readers, who then end it."""
    try:
        if info.array is not None:
            # The creator's request to publish it may arrive after the listing, so only the coordinator can decide.
            yield from coordinator.delete_staged(info.name)
        elif info.temporary:
            yield from coordinator.delete_region(info.name, force=True)
    except RegionInUse:
        return False
    except RegionNotFound:
        pass
    return True
