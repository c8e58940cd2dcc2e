"""The phases of a keyring, its file, and the delivery of a new secret."""

from itertools import pairwise, product

import pytest

from weft import config
from weft.api.rotation.messages import open_successor, seal_successor
from weft.config.machine_key import open_machine_key
from weft.ledger.publisher_key import PublisherKey
from weft.model.errors import BadMessage, Misconfigured
from weft.model.keyring import Keyring, Phase, secret_id, successor

OLD = b"an old\nsecret"
FIRST = Keyring((OLD,))
NEW, NEWER = (successor(OLD, PublisherKey(FIRST).namespace, serial, bytes([serial]) * 32) for serial in (1, 2))
STEPS = [FIRST, *(FIRST.with_pending(NEW).advanced(secret_id(NEW), phase) for phase in Phase)]


def test_machines_one_phase_apart_accept_each_other():
    for pair in pairwise(STEPS):
        for client, server in product(pair, pair):
            assert client.current in server.accepted
            assert server.presented in client.trusted
            assert (client.current, OLD in client.trusted) != (NEW, True), "the new token would reach an impostor"
    assert STEPS[-1].accepted == (NEW,)


def test_keyring_never_goes_back_or_to_another_cluster():
    foreign = successor(b"another", PublisherKey(FIRST).namespace, 9, bytes(32))
    for keyring, secret in product(STEPS[1:], (OLD, foreign)):
        assert keyring.with_pending(secret) == keyring.advanced(secret_id(secret), Phase.RETIRE) == keyring
        assert keyring.with_pending(NEW) == keyring.advanced(secret_id(NEW), Phase.ACCEPT) == keyring
        assert not keyring.can_skip_to(secret)


def test_abandoned_secret_is_replaced():
    assert [one.with_pending(NEWER).accepted[0] for one in STEPS] == [OLD, OLD, OLD, NEW, NEW]


def test_file_applies_to_the_secrets_in_it(tmp_path):
    config.keep_secret(tmp_path, OLD.decode())
    for keyring in STEPS:
        config.update_keyring(tmp_path, OLD, lambda _, new=keyring: new)
        assert (tmp_path / "secret").read_bytes().strip() == keyring.current
        assert (
            config.find_keyring({}, tmp_path) == config.find_keyring({"WEFT_SECRET": OLD.decode()}, tmp_path) == keyring
        )
    assert config.find_secret({"WEFT_SECRET": "another"}, tmp_path) == b"another"
    assert config.read_keyring(tmp_path, NEWER) == Keyring((OLD, NEW, NEWER))


@pytest.mark.parametrize("content", [b"", b"use\naa\n", b"retire\nxyz\n", b"\xff", NEW])
def test_damaged_file_is_an_error_that_shows_no_secret(tmp_path, content):
    config.replace_private_file(config.keyring_path(tmp_path, OLD), content)
    with pytest.raises(Misconfigured, match="is damaged; copy it") as raised:
        config.read_keyring(tmp_path, OLD)
    assert raised.value.__suppress_context__


def test_new_secret_takes_the_machines_key_and_a_sender_with_the_old_secret(tmp_path):
    own, other = (open_machine_key(tmp_path / name) for name in ("own", "other"))
    assert open_successor(seal_successor(NEW, OLD, own.public.hex()), OLD, open_machine_key(tmp_path / "own")) == NEW
    for known, key in [(OLD, other), (b"a guess", own)]:
        with pytest.raises(BadMessage):
            open_successor(seal_successor(NEW, known, own.public.hex()), OLD, key)


def test_shared_temporary_directory_gets_no_key(tmp_path):
    tmp_path.chmod(0o1777)
    assert (open_machine_key(tmp_path), list(tmp_path.iterdir())) == (None, [])


def test_old_secret_is_kept_when_the_variable_has_the_new_one_already(tmp_path):
    config.keep_secret(tmp_path, OLD.decode())
    assert config.adopt_secret({"WEFT_SECRET": NEW.decode()}, tmp_path, NEW)
    assert config.find_keyring({}, tmp_path) == STEPS[-1]
