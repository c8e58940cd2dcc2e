"""When a client wraps its requests in TLS, and what it passes on to the data plane."""

import os
import secrets
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from weft import config
from weft.api.client.encryption import CoordinatorEncryption
from weft.api.client.interfaces import Request
from weft.dataplane.encryption import require_encryption, requires_encryption
from weft.model.grant import http_token
from weft.model.keyring import Keyring

URL = "http://192.0.2.1:8080"
ON, OFF = {"weft-encryption": "on"}, {"weft-encryption": "off"}


@pytest.fixture
def secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[bytes]:
    """In the data directory."""
    for variable in ("WEFT_SECRET", "WEFT_SECRET_FILE", "WEFT_ENCRYPTION"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))
    made = config.create_secret(tmp_path)
    yield made
    require_encryption(made, is_required=False)


def request_with(token: str) -> Request:
    return Request(method="GET", target="/regions", headers={"authorization": f"Bearer {token}"}, body=None)


def test_only_a_verified_answer_turns_encryption_off(secret: bytes) -> None:
    client = CoordinatorEncryption(URL)
    assert client.needs_probe(request_with(http_token(secret)))
    client.learn(ON, is_verified=False)
    for headers in (OFF, {}):
        client.learn(headers, is_verified=False)
        assert (client.wraps(URL), requires_encryption(secret)) == (True, True)
    client.learn(OFF, is_verified=True)
    assert (client.wraps(URL), requires_encryption(secret)) == (False, False)


def test_all_clients_of_a_process_follow_the_first_that_learns(secret: bytes) -> None:
    request, earlier, learning = (
        request_with(http_token(secret)),
        CoordinatorEncryption(URL),
        CoordinatorEncryption(URL),
    )
    for client, said in ((earlier, OFF), (learning, ON)):
        client.needs_probe(request)
        client.learn(said, is_verified=False)
    for client in (earlier, CoordinatorEncryption(URL)):
        assert (client.needs_probe(request), client.wraps(URL)) == (False, True)


@pytest.mark.parametrize("is_member", [False, True])
def test_data_plane_follows_whatever_the_token(secret: bytes, is_member: bool) -> None:
    client = CoordinatorEncryption(URL, keyring=(lambda: Keyring((secret,))) if is_member else None)
    client.needs_probe(request_with(secrets.token_hex(32)))
    client.learn(ON, is_verified=False)
    assert requires_encryption(secret)
    assert client.context(client.authorize(request_with("own"))[1]).verify_mode == (
        ssl.CERT_REQUIRED if is_member else ssl.CERT_NONE
    )


def test_stored_setting_applies_to_its_own_secret_only(secret: bytes, tmp_path: Path) -> None:
    config.store_encryption(tmp_path, secret, is_on=True)
    own, other = CoordinatorEncryption(URL), CoordinatorEncryption(URL, keyring=lambda: Keyring((b"another",)))
    assert (own.needs_probe(request_with(http_token(secret))), own.wraps(URL)) == (False, True)
    assert (other.needs_probe(request_with(http_token(b"another"))), other.wraps(URL)) == (True, False)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root writes into another user's directory")
def test_root_stores_the_setting_for_the_coordinators_user(secret: bytes, tmp_path: Path) -> None:
    (directory := tmp_path / "data").mkdir()
    os.chown(directory, 65534, -1)
    (other := tmp_path / "other").write_text("kept")
    (directory / "encryption").symlink_to(other)
    config.store_encryption(directory, secret, is_on=True)
    assert [path.lstat().st_uid for path in directory.iterdir()] == [65534]
    assert (other.read_text(), other.stat().st_uid) == ("kept", 0)


def test_rdma_needs_an_explicit_choice_in_an_encrypted_cluster() -> None:
    settings = ({}, {"WEFT_RDMA": "on"}, {"WEFT_RDMA": "mlx5_0"}, {"WEFT_TRANSPORT": "rdma"})
    assert [config.rdma_choice(one, is_encrypted=True) for one in settings] == ["off", "auto", "mlx5_0", "auto"]
