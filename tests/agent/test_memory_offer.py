"""How much a node offers, from what the programs of its machine leave idle."""

from typing import Any

from weft.agent.memory_offer import MemoryOffer, MemoryReading

MIB, GIB = 1 << 20, 1 << 30
LEND = 7 * GIB


class Machine:
    """A machine of 8 GiB: its reserve is 256 MiB, and its offer changes in steps of 128 MiB."""

    def __init__(self, *, held_bytes: int = 0, can_spill: bool = True) -> None:
        self.offer = MemoryOffer(LEND)
        self._held_bytes, self._can_spill, self._now_s = held_bytes, can_spill, 0.0

    def idle(self, idle_mib: int, seconds: int = 1, **more: Any) -> int:
        """Return the offer in MiB after so much was idle for so long."""
        lent_bytes = min(self._held_bytes, idle_mib * MIB)
        reading = MemoryReading(
            total_bytes=8 * GIB, available_bytes=idle_mib * MIB - lent_bytes, lent_bytes=lent_bytes, **more
        )
        for _ in range(seconds):
            self._now_s += 1
            self.offer.update(reading, self._held_bytes, self._now_s, can_spill=self._can_spill)
        return self.offer.offered_bytes // MIB


def test_offer_falls_at_once_and_rises_after_a_while() -> None:
    machine = Machine()
    assert [machine.idle(8000), machine.idle(3072), machine.idle(8000, 10), machine.idle(8000)] == [
        7168,
        2560,
        2560,
        7168,
    ]
    assert (machine.offer.given_back_bytes, machine.offer.is_avoided) == (0, False)


def test_small_changes_do_not_change_offer() -> None:
    machine = Machine()
    assert {machine.idle(idle_mib, 60) for idle_mib in (3072, 2900, 3150, 2850, 3100)} == {2560}


def test_own_extents_do_not_lower_offer() -> None:
    assert Machine(held_bytes=LEND).idle(7168 + 256, 60) == 7168


def test_node_gives_back_only_what_programs_need() -> None:
    machine = Machine(held_bytes=4 * GIB)
    assert [machine.idle(3584), machine.idle(2560)] == [3072, 2048]
    assert (machine.offer.given_back_bytes, machine.offer.is_avoided) == (2 * GIB, True)
    machine.idle(8000, 3_600)
    assert not machine.offer.is_avoided


def test_machine_that_gives_back_again_and_again_lends_less() -> None:
    machine, offers = Machine(held_bytes=4 * GIB), []
    for _ in range(6):
        machine.idle(2560, 5)
        offers.append(machine.idle(8000, 60))
    assert offers == [7168, 7168, 7168, 2048, 2048, 2048]
    assert machine.idle(8000, 30) == 7168


def test_offer_rises_only_to_what_was_idle_all_the_while() -> None:
    machine = Machine()
    machine.idle(1024)
    machine.idle(8000, 5)
    machine.idle(3072)
    assert machine.idle(8000, 5) == 2560


def test_node_without_disk_gives_back_before_program_has_grown() -> None:
    def offer_mib(*, can_spill: bool) -> int:
        machine = Machine(held_bytes=4 * GIB, can_spill=can_spill)
        return [machine.idle(idle_mib) for idle_mib in (5400, 5300, 5200)][-1]

    assert offer_mib(can_spill=False) < 4096 < offer_mib(can_spill=True)


def test_programs_that_wait_for_memory_get_more() -> None:
    assert (Machine().idle(3072, stalled=0.05), Machine().idle(3072, stalled=0.5)) == (2560, 1536)


def test_machine_that_slept_is_avoided() -> None:
    machine = Machine()
    machine.offer.note_sleep(0.0)
    assert (machine.idle(8000), machine.offer.is_avoided) == (7168, True)


def test_laptop_is_avoided_on_battery_and_lends_nothing_when_that_is_low() -> None:
    machine = Machine()
    assert (machine.idle(8000, battery=0.8), machine.offer.is_avoided) == (7168, True)
    assert machine.idle(8000, battery=0.1) == 0
    assert (machine.idle(8000, 11), machine.offer.is_avoided) == (7168, False)
