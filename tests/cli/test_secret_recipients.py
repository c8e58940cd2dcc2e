"""Who gets a new secret."""

import pytest

from weft.api.secret import Holder, KeyringReport, SecretStatus
from weft.cli.failure import CommandFailed
from weft.cli.secret.recipients import choose, warnings
from weft.model.access import fingerprint

OWN, BOB, EVE = "a" * 64, "b" * 64, "e" * 64


def holder(name, key, kind="node", status="online"):
    report = KeyringReport(key=key, actor=f"weft@{name}", phase="retire", proof="")
    return Holder(kind=kind, name=name, status=status, key=key, report=report)


@pytest.mark.parametrize(
    ("other", "names", "refusal"),
    [
        (holder(fingerprint(BOB), EVE), [fingerprint(BOB)], "neither a key nor a node"),
        (holder("bob", EVE, "coordinator"), ["bob"], "neither a key nor a node"),
        (holder("http://bob", BOB, "coordinator"), ["ada"], "coordinator http://bob would be locked out"),
        (holder("old", None), [], "node old cannot receive a secret"),
    ],
)
def test_doubtful_choice_is_refused(other, names, refusal):
    with pytest.raises(CommandFailed, match=refusal):
        choose([holder("ada", OWN), other], OWN, names, force=False)


def test_clones_and_programs_that_cannot_follow_are_named():
    holders = [holder("ada", OWN), holder("bob", BOB), holder("laptop", BOB, status="removed")]
    borrowers = ["weft@bob", "guest@bob", None]
    status = SecretStatus(rotation=None, writer="", writer_keys=[], holders=holders, borrowers=borrowers)
    clone, programs = warnings(status, choose(holders, OWN, [], force=False))
    assert "node laptop has the same key" in clone
    assert [name in programs for name in ("weft@bob", "guest@bob", "0.3 or earlier")] == [False, True, True]
