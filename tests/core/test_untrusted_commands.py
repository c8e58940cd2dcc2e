"""`decide` trusts nothing in a command, and gives the same result in every process."""

import os
import subprocess
import sys

import pytest
from msgspec.structs import replace

from harness.core import CoreHarness, register_node
from harness.processes import ROOT
from tests.command_fuzzer import CommandFuzzer
from tests.core.test_receipts import committee, core_with_committee, request, signed
from weft.api.rotation.messages import as_signed, sign
from weft.api.secret import KeyringReport, RotationOrder
from weft.ledger.core.snapshot import describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.model import commands
from weft.model.access import Rotation
from weft.model.errors import BadReceipt, BadSignature, InvalidField
from weft.model.keyring import Phase
from weft.model.signing_keys import Domain, SigningKey

KEY, OTHER_KEY = (SigningKey(bytes([number]) * 32, Domain.MACHINE) for number in (1, 2))


@pytest.mark.parametrize(
    ("command", "word"),
    [
        (commands.PlanRegion(name="r", size_bytes=1, replicas=0), "replicas"),
        (commands.PlanRegion(name="r", size_bytes=-1), "size_bytes"),
        (commands.PlanRegion(name="a//b", size_bytes=1), "name"),
        (commands.OpenTerm(writer="w", above=2**64 - 1), "above"),
        (commands.OpenTerm(writer="w", above=2**64), "OpenTerm"),
        (register_node("no spaces"), "node_id"),
        (commands.RegisterObject(object_hash="A" * 64, size_bytes=1, replicas_wanted=1), "lower case"),
        (commands.ReportReplicas(node_id="n", incarnation=1, gone=(("h", "why not"),)), "reasons"),
        (commands.NameObject(name="../x", object_hash="h"), "path"),
    ],
)
def test_invalid_field_is_refused(command, word):
    with pytest.raises(InvalidField, match=word):
        CoreHarness.with_cluster().execute(command)


def test_key_needs_its_own_signature_under_that_name():
    core = CoreHarness.with_cluster(register_node("ada"), register_node("bob"))
    report = KeyringReport(node_id="ada", key=KEY.public.hex(), phase=Phase.RETIRE, proof="")
    command = commands.PresentKey(node_id="ada", key=report.key, signed=as_signed(sign(report, KEY)))
    nested = b"\x91" * 5_000 + b"\0"
    for forged in (
        replace(command, signed=as_signed(sign(report, OTHER_KEY))),
        replace(command, node_id="bob"),
        replace(command, signed=commands.Signed(message=nested, signature=KEY.sign(nested))),
    ):
        with pytest.raises(BadSignature):
            core.execute(forged)
    assert core.execute(command)


def test_rotation_must_be_the_one_that_was_ordered():
    core = CoreHarness()
    core.execute(commands.OpenTerm(writer="w", key=KEY.public.hex()))
    order = RotationOrder(rotation=Rotation(serial=1, secret_id="aa", recipients=(), mac=""), key=KEY.public.hex())
    command = commands.AdvanceRotation(rotation=order.rotation, key=order.key, signed=as_signed(sign(order, KEY)))
    with pytest.raises(BadSignature):
        core.execute(replace(command, rotation=replace(order.rotation, secret_id="bb")))
    assert core.execute(command)


def test_receipts_need_the_signature_of_the_committee():
    core = core_with_committee()
    core.execute(request("a"))
    run = signed(core.state, 1, 1).run
    for change in ({"signature": bytes(64)}, {"root": bytes(32)}, {"signers": (1, 2)}, {"at_ms": 2}):
        with pytest.raises(BadReceipt):
            core.execute(commands.RecordReceipts(run=replace(run, **change)))
    successor = committee(core.state, 2).committee
    for change in ({"threshold": 2}, {"log_id": bytes(16)}, {"predecessor_signers": (1, 2, 3)}):
        with pytest.raises(BadReceipt):
            core.execute(commands.FormCommittee(committee=replace(successor, **change)))
    assert core.execute(commands.RecordReceipts(run=run))


def fuzzed_digest(count, restore_every=0):
    """Any error but a refusal is raised."""
    core, fuzzer = CoreHarness(), CommandFuzzer(7)
    for number in range(1, count + 1):
        core.execute_batch(fuzzer.command(core.state))
        if restore_every and number % restore_every == 0:
            core.state = restore(parse_snapshot(snapshot_bytes(describe(core.state)), core.state.marks.position))
    assert len(core.log) > count // 10
    return state_digest(core.state).hex()


@pytest.mark.process
def test_decisions_depend_on_neither_the_hash_seed_nor_a_restore():
    def digest(hash_seed, restore_every):
        program = f"from {__name__} import *; print(fuzzed_digest(10_000, {restore_every}))"
        env = os.environ | {"PYTHONHASHSEED": str(hash_seed)}
        return subprocess.run(
            [sys.executable, "-c", program], env=env, cwd=ROOT, stdout=subprocess.PIPE, check=True
        ).stdout

    assert digest(1, 0) == digest(2, 0) == digest(3, 7)
