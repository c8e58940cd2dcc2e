"""Moves a node's extents to other machines before its machine sleeps or shuts down.

systemd-logind announces both on the system bus, whichever desktop or command asked for them, and waits while a process
holds a *delay lock*: for 5 s, unless `InhibitDelayMaxSec` says otherwise (https://systemd.io/INHIBITOR_LOCKS). Before a
shutdown the network still works then, which it may not when the node gets SIGTERM. Before a suspend, NetworkManager
disconnects on the same signal, so usually nothing moves. What has not moved stays in the sleeping machine's memory, and
is served again when it wakes.
"""

import asyncio
import contextlib
from typing import Any, Final

from jeepney import DBusAddress, HeaderFields, MatchRule, MessageType, message_bus, new_method_call
from jeepney.io.blocking import open_dbus_connection

from weft.agent.extent_plan import Holdings
from weft.agent.heartbeats import HeartbeatSender
from weft.agent.status_log import StatusLog
from weft.api.client.interfaces import AsyncClock
from weft.model.sizes import format_size
from weft.runtime.waiting import wait_for_first

_LOGIND: Final = DBusAddress("/org/freedesktop/login1", "org.freedesktop.login1", "org.freedesktop.login1.Manager")
_SIGNALS: Final = ("PrepareForSleep", "PrepareForShutdown")
_LOCK: Final = ("sleep:shutdown", "Weft", "Lent memory moves to other machines", "delay")
_CONNECT_AGAIN_S: Final = 60.0
"""The bus may start after the node, or restart."""
_DELAY_S: Final = 30.0
"""The longest that a node keeps a machine awake, if logind lets it."""


class PowerState:
    """Whether the machine is about to sleep or shut down. Exactly one of the two events is set."""

    def __init__(self) -> None:
        self.going_down = asyncio.Event()
        self.awake = asyncio.Event()
        self.awake.set()
        self.announcements = 0

    def change(self, *, is_going_down: bool) -> None:
        """Note that the machine goes down, or that it has woken up or does not go down after all."""
        self.announcements += is_going_down
        (self.awake if is_going_down else self.going_down).clear()
        (self.going_down if is_going_down else self.awake).set()

    def allow(self) -> None:
        """Let the machine go down now."""


async def watch_sleep(
    power: PowerState, holdings: Holdings, heartbeats: HeartbeatSender, clock: AsyncClock, status_log: StatusLog
) -> None:
    """Lend nothing from each announcement until the machine is awake again. Runs until cancelled."""
    while True:
        await power.going_down.wait()
        if held_bytes := holdings.reserved_bytes:
            status_log.remark(
                f"this machine is about to suspend or shut down; migrating {format_size(held_bytes)} of regions to "
                "other nodes"
            )
        heartbeats.pause_lending()
        try:
            if held_bytes:
                await wait_for_first(heartbeats.moved.wait(), power.awake.wait(), clock.sleep(_DELAY_S))
            if power.going_down.is_set():
                power.allow()
            await power.awake.wait()
        except Exception:
            # The restarted task pauses again only if the machine is still going down.
            heartbeats.resume_lending()
            raise
        if held_bytes and not heartbeats.moved.is_set():
            status_log.remark(
                "regions were not migrated before this machine suspended, and were unavailable meanwhile "
                "(NetworkManager disconnects at once); run `weft down` before a suspend if some have only one replica"
            )
        heartbeats.resume_lending()


class Logind(PowerState):
    """The state that systemd-logind or elogind announces. Without them, the machine is always awake."""

    def __init__(self) -> None:
        super().__init__()
        self._lock: Any = None

    def allow(self) -> None:
        """Release the delay lock."""
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.close()

    async def run(self) -> None:
        """Follow the announcements, and hold a delay lock while the machine is awake. Runs until cancelled."""
        while True:
            # jeepney raises ValueError if the bus refuses this user, and RuntimeError for addresses that it lacks.
            with (
                contextlib.suppress(OSError, ValueError, RuntimeError),
                await asyncio.to_thread(open_dbus_connection, "SYSTEM", enable_fds=True) as bus,
            ):
                try:
                    await self._follow(bus)
                finally:
                    self.allow()
                    self.change(is_going_down=False)
            await asyncio.sleep(_CONNECT_AGAIN_S)

    async def _follow(self, bus: Any) -> None:
        for member in _SIGNALS:
            rule = MatchRule(type="signal", sender=_LOGIND.bus_name, interface=_LOGIND.interface, member=member)
            bus.send(message_bus.AddMatch(rule))
        asked = _ask_for_lock(bus)
        while True:
            message = await _receive(bus)
            kind, fields = message.header.message_type, message.header.fields
            if kind is MessageType.method_return and fields.get(HeaderFields.reply_serial) == asked:
                self.allow()
                self._lock = message.body[0]
            # Only signals for everybody lack a destination, and only of those the bus has checked the sender.
            elif HeaderFields.destination not in fields and fields.get(HeaderFields.member) in _SIGNALS:
                was_awake = self.awake.is_set()
                self.change(is_going_down=message.body[0])
                if self.awake.is_set() and not was_awake:
                    asked = _ask_for_lock(bus)


def _ask_for_lock(bus: Any) -> int:
    """Ask for a delay lock. Returns the number that the answer will name."""
    serial: int = next(bus.outgoing_serial)
    bus.send(new_method_call(_LOGIND, "Inhibit", "ssss", _LOCK), serial=serial)
    return serial


async def _receive(bus: Any) -> Any:
    """The next message. jeepney's own connection for asyncio cannot receive descriptors."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    while True:
        with contextlib.suppress(TimeoutError):
            return bus.receive(timeout=0)
        readable.clear()
        loop.add_reader(bus.sock, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(bus.sock)
