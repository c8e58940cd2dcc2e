"""A coordinator that has lost its disk and its secret continues its log after one command, which its error prints."""

import re

import pytest

from tests.process.access.test_log_across_rotation import add, names
from tests.process.access.test_log_across_rotation import chain as chain
from tests.process.conftest import DEADLINE_S

pytestmark = pytest.mark.process


@pytest.mark.usefixtures("chain")
def test_log_continues_under_a_new_secret(site):
    site.settings["DA_NAMESPACE"] = "00" * 19 + "ab" * 10
    site.coordinate()
    add(site, site.old, "before")
    site.coordinator.kill()
    for disk in ("new", "newer"):
        (site.crew.folder / disk).mkdir()
    refused = site.launch_coordinator("new")
    assert refused.wait(DEADLINE_S) == 1
    (command,) = re.findall(r"run: weft (ledger rebuild --publisher \w+)$", refused.last_line)
    assert "64 hex digits" in site.weft("new", command[:-1], status=1)
    site.weft("new", command)
    site.coordinate("new")
    add(site, new := site.secret("new"), "later")
    site.coordinator.kill()
    site.coordinate("newer", WEFT_SECRET=new)
    assert names(site, new) == ["before", "later"]
