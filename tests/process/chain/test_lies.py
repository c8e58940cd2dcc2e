"""Malicious members, on four hosts."""

import pytest

from harness.chain import LIAR, RealChain
from tests.process.chain.conftest import counter, register, sizes
from weft.testing.lying_member import FORGED_BYTES, Lie


@pytest.fixture
def chain(hosts, tmp_path):
    """Each member but the first lies as its file says."""
    with RealChain(tmp_path, hosts[:4]) as made:
        for member in made.members[1:]:
            member.lie = tmp_path / f"{member.name}.lie"
            member.program = (*LIAR, str(member.lie))
        made.found()
        made.start()
        yield made


def test_one_liar_changes_nothing_and_three_do(chain):
    honest, *_, liar = chain.members
    written = {}

    def write():
        register(honest, name := f"object-{len(written)}")
        written[name] = 1

    for lie in Lie:
        rejected = counter(honest, "weft_proposals_rejected_total")
        liar.lie.write_text(lie)
        for _ in range(40):
            write()
            is_seen = lie is Lie.OMIT_REQUESTS or counter(honest, "weft_proposals_rejected_total") > rejected
            if is_seen and liar.log.count(f'"lie": "{lie}"') >= 2:
                break
        else:
            pytest.fail(f"{lie} was not proposed and rejected\n{chain.logs()}")
        chain.agreed_state()
        assert sizes(honest) == written, lie

    chain.await_troubles({liar.url: "false blocks"})

    for member in chain.members[1:3]:
        member.lie.write_text(Lie.ALTER_EVENT)
        liar.lie.write_text(Lie.ALTER_EVENT)
        for _ in range(8):
            register(liar, f"object-{len(sizes(honest))}")
        chain.agreed_state()
        assert (FORGED_BYTES in sizes(honest).values()) == (member is chain.members[2]), "two fail, three succeed"
