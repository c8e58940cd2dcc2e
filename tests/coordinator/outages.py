"""Shared by the tests of availability layers: roles, policies, short timeouts, and an outage."""

from tests.availability.lab import POLICY, Lab, until
from weft.coordinator.limits import Limits
from weft.model.availability import AvailabilityPolicy, LayerStanding, Role

P, S, E = Role.PRIMARY, Role.SECONDARY, Role.EMERGENCY
NO_TIMER = POLICY.__class__(interval_ms=10**9)
SHORT_TIMEOUTS = Limits(sweep_ms=3_600_000, available_ms_max=2_000, append_ms_max=1_000)


async def outage(lab: Lab, policy: AvailabilityPolicy = POLICY) -> None:
    """Take the primary down, and make six writes that only the emergency layer keeps."""
    await lab.serve_cluster(policy)
    lab.primary.is_down = True
    await until(lab, LayerStanding.EMERGENCY)
    await lab.register_each(range(6))
