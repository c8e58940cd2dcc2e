"""Nothing that the writer responds stops the other members."""

import pytest

from harness.chain import RealChain
from harness.processes import ROOT
from harness.waiting import wait_until
from tests.process.chain.conftest import register

pytestmark = pytest.mark.long


@pytest.fixture
def chain(tmp_path):
    """A running chain, whose writer becomes hostile through its `trigger`."""
    with RealChain(tmp_path, WEFT_TERM_LEASE_MS="2000") as made:
        for member in made.members:
            member.trigger = tmp_path / f"{member.name}.trigger"
            member.program = (str(ROOT / "tests/process/programs/hostile_writer.py"), str(member.trigger))
        made.found()
        made.start()
        yield made


@pytest.mark.parametrize("response", ["nested", "position", "endless"])
def test_writer_with_unreadable_responses_is_replaced(chain, response):
    writer = chain.writer()
    others = [member for member in chain.members if member is not writer]
    writer.trigger.write_text(response)

    def is_replaced():
        assert all(member.is_alive for member in others), chain.logs()
        return any((member.peek("/health") or {}).get("role") == "writer" for member in others)

    wait_until(is_replaced, describe_failure=chain.logs)
    register(others[0], "afterwards")


def test_members_take_no_secret_that_the_log_does_not_name(chain):
    writer, secret = chain.writer(), chain.secret
    others = [member for member in chain.members if member is not writer]
    writer.trigger.write_text("secrets")

    def have_reported_again():
        assert {(member.directory / "secret").read_text().strip() for member in others} == {secret}
        return all(writer.log.count(f"sent a secret to {member.url}") >= 3 for member in others)

    wait_until(have_reported_again, describe_failure=chain.logs)
    chain.await_all()
