"""The cluster for tests of a node."""

from collections.abc import AsyncIterator

import pytest

from tests.agent.local_cluster import LocalCluster, local_cluster
from tests.markers import settings_of


@pytest.fixture
async def local(request: pytest.FixtureRequest) -> AsyncIterator[LocalCluster]:
    """A coordinator in this process, for nodes that the test starts. The marker `coordinator` has its settings."""
    async with local_cluster(**settings_of(request, "coordinator")) as made:
        yield made
