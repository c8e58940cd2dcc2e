"""Version 0.4.0 continues its journal after this version has written to it, until the journal is authenticated."""

from pathlib import Path

import pytest

from harness.waiting import wait_until
from tests.process.access.conftest import Site
from tests.process.access.test_log_across_rotation import add, call, names
from tests.process.conftest import DEADLINE_S
from tests.process.releases import package_of

pytestmark = pytest.mark.process


@pytest.mark.parametrize("server", [None, "postgres_server", "nats_server"])
def test_upgrade_can_be_undone(site: Site, tmp_path: Path, request: pytest.FixtureRequest, server: str | None) -> None:
    released = {"PYTHONPATH": str(package_of("9bf4d955", tmp_path))}
    site.settings |= {"WEFT_ENCRYPTION": "off", "WEFT_TERM_LEASE_MS": "1000"}
    if server is not None:
        name = "?schema=undone" if server == "postgres_server" else "/undone"
        site.settings["WEFT_JOURNAL"] = request.getfixturevalue(server).url + name
    for node, version in (("a", released), ("b", {}), ("c", released), ("d", {})):
        coordinator = site.coordinate(**version)
        wait_until(lambda: call(site, site.old, "show_health").role == "writer")
        add(site, site.old, node)
        call(site, site.old, "take_snapshot")
        coordinator.kill()
    site.weft("ada", "ledger authenticate")
    refusing = site.launch_coordinator(**released)
    assert (refusing.wait(DEADLINE_S), "newer version" in refusing.last_line) == (1, True)
    site.coordinate()
    assert names(site, site.old) == ["a", "b", "c", "d"]
