"""`weft status` and `weft doctor` wait for the result of a probe that hangs."""

import asyncio
import time

import pytest

from harness.journal_servers import PostgresServer
from harness.waiting import wait_until
from tests.journal.test_lost_standby import require_standby
from tests.process.access.conftest import Site
from tests.process.access.test_log_across_rotation import add
from weft.coordinator.write_watch import _FRESH_MS

pytestmark = pytest.mark.process


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_first_command_reports_a_missing_synchronous_standby(site: Site, command: str) -> None:
    with PostgresServer() as server:
        # The lease outlasts the server's restart, so only the probe can notice.
        site.settings |= {"WEFT_JOURNAL": server.url, "WEFT_TERM_LEASE_MS": "60000"}
        site.coordinate()
        add(site, site.old, "before")
        asyncio.run(require_standby(server, "absent"))
        time.sleep(_FRESH_MS / 1_000)  # The last append counts for this long.
        shown = site.weft("ada", command, status=1 if command == "status" else 0)
        assert "writes fail because the journal does not accept them" in " ".join(shown.split())
        asyncio.run(require_standby(server, ""))
        wait_until(lambda: "writes fail" not in site.weft("ada", "doctor"))
        add(site, site.old, "later")
