"""Members whose clocks are wrong, or are corrected."""

import sys

import pytest

from harness.processes import Service, environment
from harness.waiting import wait_until
from tests.process.chain.conftest import register, weft
from weft import connect

pytestmark = pytest.mark.long


def test_writes_continue_when_all_clocks_are_set_back(chain):
    chain.start()
    for step, seconds in enumerate((3_600, 0)):
        for member in chain.members:
            member.shift_clock(seconds)
        for number, member in enumerate(chain.members):
            register(member, f"{step}-{number}")
    assert chain.agreed_state()["counts"]["objects"] == 8


@pytest.mark.parametrize(("seconds", "direction"), [(-600, "behind"), (600, "ahead")])
def test_member_with_a_wrong_clock_keeps_running_and_is_named(chain, seconds, direction):
    chain.start()
    writer = chain.writer()
    assert writer.ask("/cluster", {"name": "c", "nodes": []}).status_code == 201
    wrong, other, _ = (member for member in chain.members if member is not writer)
    engine = wrong.cometbft_pid()
    wrong.shift_clock(seconds)
    for number in range(8):
        register(writer, f"wrong-{number}")
    chain.await_troubles({wrong.url: "wrong clock"})

    status = weft(writer, "status").stdout
    assert "no more may fail" in status
    for shown in (status, weft(writer, "doctor", COLUMNS="300").stdout):
        assert f"the clock of member {wrong.url} is " in shown
        assert f" s {direction}" in shown
    gauge = f'weft_member_faulty{{member="{wrong.url}",reason="wrong clock"}} 1'
    wait_until(lambda: gauge in writer.ask("/metrics", accept="text/plain").text)
    wait_until(lambda: any(wrong.url in one for one in writer.ask("/overview").json()["cluster"]["troubles"]))
    rows = writer.ask("/overview").json()["coordinators"]
    assert [(one["address"], one["trouble"]) for one in rows if one["trouble"]] == [(wrong.url, "wrong clock")]

    wrong.shift_clock(0)
    chain.await_troubles({})
    other.kill()
    register(writer, "needs-its-vote")
    assert wrong.cometbft_pid() == engine


def test_writer_with_a_slow_clock_issues_valid_grants(chain, tmp_path):
    chain.start()
    writer = chain.writer()
    env = {"WEFT_SECRET": chain.secret, "WEFT_ENCRYPTION": "off", "WEFT_COORDINATOR": writer.url}
    node = (sys.executable, "-m", "weft.agent", "--lend", "16MiB")
    with Service("lender", node, environment(WEFT_DATA_DIR=str(tmp_path / "lender"), **env), " lending ") as lender:
        lender.start()
        assert writer.ask("/chain").json()["failures_left"] == 1
        writer.shift_clock(-86_400)
        with connect(writer.url, secret=chain.secret) as cluster:
            assert cluster.array("numbers", data=[1, 2, 3])[:].sum() == 6
