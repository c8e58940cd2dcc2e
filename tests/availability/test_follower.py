"""A follower whose layer is no longer wanted starts no put."""

import asyncio
import gc
import warnings
from unittest.mock import AsyncMock, Mock

import pytest

from tests.availability.lab import Lab, live
from weft.ledger.availability.follower import Follower
from weft.model.availability import ReconcilePolicy, Role
from weft.model.errors import LayerUnknown


def test_step_that_is_cancelled_before_its_puts_leaves_no_coroutine() -> None:
    async def scenario(lab: Lab) -> None:
        state = (await lab.watch()).state
        layer, shipping = Mock(role=Role.SECONDARY, puts_at_once=1), Mock(read=AsyncMock(return_value=[Mock()]))
        follower = Follower(layer, shipping, Mock(), state, ReconcilePolicy(), Mock(), Mock())
        with warnings.catch_warnings(record=True, action="always", category=RuntimeWarning) as caught:
            with pytest.raises(LayerUnknown):
                await follower._step()
            await asyncio.sleep(0)
            gc.collect()
        assert [str(one.message) for one in caught] == []
        shipping.wrap.assert_not_called()

    live(scenario)
