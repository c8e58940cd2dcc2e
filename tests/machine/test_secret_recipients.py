"""Who gets a new secret."""

import pytest
from msgspec.structs import replace

from weft.api.secret import Holder, KeyringReport, SecretStatus
from weft.machine.rotation.recipients import choose, remaining, remaining_steps, warnings
from weft.model.access import Recipient, Rotation, fingerprint
from weft.runtime.command_failed import CommandFailed

OWN, BOB, EVE = "a" * 64, "b" * 64, "e" * 64


def holder(name, key, kind="node", status="online", host=None, address=""):
    report = KeyringReport(key=key, actor=f"weft@{host or name}", phase="retire", proof="")
    return Holder(kind=kind, name=name, status=status, key=key, report=report, address=address)


def coordinator(host, key, status="online"):
    return holder(f"http://{host}", key, "coordinator", status, host)


def chosen(others, names, *, force=False):
    return choose([holder("ada", OWN), *others], OWN, "ada", names, force=force)


def status_of(holders, **fields):
    return SecretStatus(rotation=None, writer="", writer_keys=[], holders=holders, **fields)


@pytest.mark.parametrize(
    ("others", "names", "refusal"),
    [
        ([holder(fingerprint(BOB), EVE)], [fingerprint(BOB)], "neither a key nor a node"),
        ([holder("bob", EVE, "coordinator")], ["bob"], "neither a key nor a node"),
        ([coordinator("bob", BOB)], ["ada"], "coordinator http://bob would be locked out"),
        ([holder("old", None)], [], "node old cannot receive a secret"),
        ([holder("bob", BOB, status="offline")], ["bob"], "bob is not responding"),
        ([holder("bob", BOB, status="offline")], [fingerprint(BOB)], "is not responding"),
        ([holder("bob", BOB, status="removed")], ["bob"], "bob was removed"),
        ([holder("bob", BOB, status="offline"), holder("cyd", BOB)], ["bob"], "node cyd has its key"),
        ([holder("bob", BOB, status="removed"), holder("cyd", BOB)], [], "removed node bob has the same key"),
    ],
)
def test_doubtful_choice_is_refused(others, names, refusal):
    with pytest.raises(CommandFailed, match=refusal):
        chosen(others, names)


@pytest.mark.parametrize("names", [["bob"], [fingerprint(BOB)]])
@pytest.mark.parametrize(
    "clone",
    [
        holder("cyd", BOB),
        holder("cyd", OWN),
        holder("cyd", BOB, host="bob", address="10.0.0.3"),
        coordinator("cyd", BOB),
    ],
)
def test_unlisted_clone_is_refused_even_with_force(clone, names):
    with pytest.raises(CommandFailed, match="cyd has the same key as a recipient"):
        chosen([holder("bob", BOB, address="10.0.0.2"), coordinator("bob", BOB), clone], names, force=True)


def test_clone_of_this_machine_is_refused_while_its_own_node_is_down():
    with pytest.raises(CommandFailed, match="node cyd has the same key"):
        choose([coordinator("ada", OWN), holder("cyd", OWN), holder("bob", BOB)], OWN, "ada", ["bob"], force=False)


def test_name_stands_for_all_roles_of_its_machine():
    roles = [holder("bob", BOB, address="10.0.0.2"), holder("spare", BOB, host="bob"), coordinator("bob", BOB)]
    assert [one.node_id for one in chosen([*roles, holder("eve", EVE)], ["bob"])] == ["ada", "bob", "spare", None]


def test_force_gives_the_key_of_a_removed_node_a_secret_only_if_it_is_listed():
    others = [holder("bob", BOB, status="removed"), holder("cyd", BOB)]
    assert [len(chosen(others, names, force=True)) for names in ([], ["cyd"])] == [1, 2]


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("names", [[], ["bob"]])
def test_removed_spare_node_does_not_affect_its_machine(names, force):
    spare = replace(holder("spare", BOB, status="removed"), since_ms=2, shares_host=True)
    others = [replace(holder("bob", BOB), since_ms=1), spare]
    recipients = chosen(others, names, force=force)
    assert ([one.node_id for one in recipients], list(warnings(status_of(others), recipients))) == (["ada", "bob"], [])


def test_machine_whose_earlier_name_was_removed_must_be_listed():
    earlier = replace(holder("old", BOB, status="removed"), since_ms=1, shares_host=True)
    others = [replace(holder("bob", BOB), since_ms=2), earlier]
    assert [one.node_id for one in chosen(others, ["bob"])] == ["ada", "bob"]
    with pytest.raises(CommandFailed, match="removed node old has the same key"):
        chosen(others, [])


def test_command_may_run_in_a_container_of_its_own():
    holders = [coordinator("ada", OWN), holder("ada", OWN), holder("bob", BOB)]
    assert [one.node_id for one in choose(holders, OWN, "3f9a", ["bob"], force=False)] == [None, "ada", "bob"]
    with pytest.raises(CommandFailed, match="node cyd has the same key"):
        choose([*holders, holder("cyd", OWN)], OWN, "3f9a", ["bob"], force=False)


def test_force_leaves_out_a_silent_machine_without_choosing_its_clone():
    others = [holder("bob", BOB, status="offline"), holder("cyd", BOB)]
    assert [one.node_id for one in chosen(others, ["bob"], force=True)] == ["ada"]


@pytest.mark.parametrize("names", [[], ["ada"]])
@pytest.mark.parametrize("status", ["removed", "online"], ids=["removed by key", "removed by version 0.4"])
def test_coordinator_of_a_removed_machine_is_left_out_for_good(names, status):
    others = [holder("eve", EVE, status="removed"), coordinator("eve", EVE, status)]
    recipients = chosen(others, names)
    assert [one.key for one in recipients] == [OWN]
    assert list(remaining_steps(status_of(others), recipients)) == [
        "coordinator http://eve: if it shared the journal, replace the journal's credentials"
    ]


def test_interrupted_rotation_drops_removed_machines_and_refuses_new_ones():
    holders = [holder("ada", OWN), holder("bob", BOB), holder("eve", EVE, status="removed"), coordinator("eve", EVE)]
    recipients = tuple(Recipient(node_id=name, key=key) for name, key in [("ada", OWN), ("eve", EVE), (None, EVE)])
    begun = Rotation(serial=1, secret_id="", mac="", recipients=recipients)
    assert remaining(holders, begun, OWN, [], force=False) == recipients[:1]
    with pytest.raises(CommandFailed, match="cannot give the secret to bob"):
        remaining(holders, begun, OWN, ["bob"], force=False)
    with pytest.raises(CommandFailed, match="removed node clone has the same key"):
        remaining([*holders, holder("clone", OWN, status="removed")], begun, OWN, [], force=False)


def test_interrupted_rotation_does_not_wait_for_an_earlier_name():
    recipients = tuple(Recipient(node_id=name, key=OWN) for name in ("ada", "old"))
    begun = Rotation(serial=1, secret_id="", mac="", recipients=recipients)
    assert (
        remaining([holder("ada", OWN), holder("old", OWN, status="offline")], begun, OWN, [], force=False)
        == recipients[:1]
    )


def test_clones_and_programs_that_cannot_follow_are_named():
    holders = [holder("ada", OWN), holder("bob", BOB), holder("laptop", BOB, status="offline")]
    status = status_of(holders, borrowers=["weft@bob", "guest@bob", None])
    clone, programs = warnings(status, chosen(holders[1:], []))
    assert "node laptop has the same key" in clone
    assert [name in programs for name in ("weft@bob", "guest@bob", "unnamed users")] == [False, True, True]
