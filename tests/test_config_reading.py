"""Settings as people, editors and container tools write them: read as their clean form, or refused by name."""

import errno
import os
from pathlib import Path

import pytest

from weft.config import (
    client_token,
    coordinator_url,
    create_secret,
    data_directory,
    find_secret,
    parse_path,
    read_authorities,
    read_coordinator_settings,
    read_profile,
    read_tls,
    text_of,
)
from weft.config import credentials as credentials_module
from weft.config.chain import read_chain
from weft.config.values import count_of
from weft.dataplane.tls import make_authority
from weft.model.errors import Misconfigured


@pytest.mark.parametrize(
    "text",
    ['"a b"', "'a b'", " a b\r\n", "\ufeffa b", '\ufeff "a b" \r\n', "“a b”", "\u200ba b\u200b", "\u00a0a b"],
)
def test_value_is_read_without_what_tools_leave_around_it(text: str) -> None:
    assert text_of({"X": text}, "X") == "a b"


@pytest.mark.parametrize(
    ("text", "meant"), [('""a""', '"a"'), ('"', '"'), ("it's", "it's"), ('""', ""), ("'a\"", "'a\"")]
)
def test_other_quotes_are_kept(text: str, meant: str) -> None:
    assert text_of({"X": text}, "X") == meant


def test_quoted_settings_mean_the_same(tmp_path: Path) -> None:
    """`docker --env-file` keeps quotes."""
    clean = {
        "WEFT_DATA_DIR": str(tmp_path),
        "WEFT_TOKENS": "one,two",
        "COORDINATOR_HOST": "0.0.0.0",
        "COORDINATOR_PORT": "9000",
        "ORCHESTRATORD_CLOUD_PROFILE": "false",
        "ORCHD_RUNTIME_DIR": "/run/engines",
        "WEFT_JOURNAL": "memory",
        "WEFT_ADVERTISE": "http://ada:9000",
        "WEFT_MIGRATE": "off",
    }
    quoted = {name: f'"{value}"\r' for name, value in clean.items()}
    secret = {"WEFT_SECRET": "s"}
    assert read_coordinator_settings(quoted | secret) == read_coordinator_settings(clean | secret)
    assert coordinator_url({"WEFT_COORDINATOR": "'http://ada:1'"}) == "http://ada:1"


def test_kubernetes_service_variable_is_no_port() -> None:
    env = {"COORDINATOR_PORT": "tcp://10.0.0.1:8080", "COORDINATOR_SERVICE_HOST": "10.0.0.1"}
    assert coordinator_url(env) == "http://127.0.0.1:8080"
    assert coordinator_url({**env, "ORCHD_ADDR": "0.0.0.0:81"}) == "http://127.0.0.1:81"


def test_tilde_is_home_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert parse_path("~/x", "--data-dir") == data_directory({"WEFT_DATA_DIR": '"~/x"'}) == tmp_path / "x"
    assert read_coordinator_settings({"WEFT_SECRET": "s"}, data_dir="~/x").data_dir == tmp_path / "x"
    assert read_profile({"ORCHD_RUNTIME_DIR": "~/engines"}).runtime_dir == tmp_path / "engines"
    with pytest.raises(Misconfigured, match=r"^--data-dir: no home directory is known for '~no-such-user/x'"):
        parse_path("~no-such-user/x", "--data-dir")


def test_unusable_data_directory_names_the_remedy() -> None:
    with pytest.raises(Misconfigured, match="Not a directory; set WEFT_DATA_DIR"):
        read_coordinator_settings({"WEFT_SECRET": "s", "XDG_DATA_HOME": os.devnull})


def test_secret_comes_from_mounted_file(tmp_path: Path) -> None:
    path = tmp_path / "mounted"
    path.write_bytes(b"\xef\xbb\xbfa secret\r\n")
    path.chmod(0o440)
    env = {"WEFT_SECRET_FILE": str(path), "WEFT_DATA_DIR": str(tmp_path / "none")}
    assert find_secret(env) == b"a secret"
    assert client_token(env) == client_token({"WEFT_SECRET": "a secret"})
    assert not read_coordinator_settings(env).is_secret_kept
    with pytest.raises(Misconfigured, match="WEFT_SECRET and WEFT_SECRET_FILE give different secrets"):
        find_secret({**env, "WEFT_SECRET": "another"})


def test_quotes_belong_to_secret(tmp_path: Path) -> None:
    """Clusters of the first version were founded with them, and their logs need the same secret."""
    quoted = '"a secret"'
    path = tmp_path / "secret"
    path.write_text(f"{quoted}\n")
    path.chmod(0o600)
    assert find_secret({"WEFT_SECRET": f" {quoted}\n"}) == quoted.encode()
    assert find_secret({}, tmp_path) == find_secret({"WEFT_SECRET_FILE": str(path)}) == quoted.encode()


def test_secret_that_is_not_utf_8_is_refused_by_name() -> None:
    latin = os.fsdecode("Schlüssel".encode("latin-1"))
    with pytest.raises(Misconfigured, match="WEFT_SECRET is not valid UTF-8"):
        find_secret({"WEFT_SECRET": latin})


@pytest.mark.parametrize(
    ("mode", "accepted"), [(0o600, True), (0o440, True), (0o444, True), (0o644, False), (0o666, False)]
)
def test_mounted_key_is_accepted_and_careless_one_refused(tmp_path: Path, mode: int, accepted: bool) -> None:
    """Nobody can change the mode of a key that Kubernetes or Docker has mounted."""
    env = {name: str(tmp_path / name) for name in ("WEFT_TLS_CA", "WEFT_TLS_CERT", "WEFT_TLS_KEY")}
    for path in env.values():
        Path(path).write_text("content")
    Path(env["WEFT_TLS_KEY"]).chmod(mode)
    if accepted:
        assert read_tls(env) is not None
    else:
        with pytest.raises(Misconfigured, match=r"WEFT_TLS_KEY: others can read .*; run: chmod 600"):
            read_tls(env)


def test_key_in_variable_is_refused_without_showing_it() -> None:
    key = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----"
    with pytest.raises(Misconfigured, match="WEFT_TLS_KEY holds a key or a certificate itself") as refusal:
        read_tls({"WEFT_TLS_CA": "/ca", "WEFT_TLS_CERT": "/cert", "WEFT_TLS_KEY": key})
    assert "hunter2" not in str(refusal.value)


def test_secret_is_created_once_on_disk_without_hard_links(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(credentials_module.Path, "hardlink_to", refuse)
    assert create_secret(tmp_path) == create_secret(tmp_path) == find_secret({}, tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["secret"]


def test_each_authority_in_a_file_is_trusted(tmp_path: Path) -> None:
    """Files that were saved with a byte-order mark and put together have one in the middle."""
    path = tmp_path / "both.pem"
    authorities = [make_authority(now_s=1_700_000_000, lasts_s=86_400)[0] for _ in range(2)]
    path.write_text("".join(f"\ufeff{one.strip()}" for one in authorities))
    context = read_authorities({"SSL_CERT_FILE": str(path)})
    assert context is not None
    assert context.cert_store_stats()["x509_ca"] == 2
    assert read_authorities({}) is None
    path.write_text(authorities[0], encoding="utf-16")
    with pytest.raises(Misconfigured, match=r"^SSL_CERT_FILE: .* save it as UTF-8"):
        read_authorities({"SSL_CERT_FILE": str(path)})
    path.write_text("no certificate")
    with pytest.raises(Misconfigured, match=r"^SSL_CERT_FILE: .* has no PEM certificate"):
        read_authorities({"SSL_CERT_FILE": str(path)})


def test_huge_chain_file_is_refused_unread(tmp_path: Path) -> None:
    with (path := tmp_path / "chain.json").open("wb") as file:
        file.truncate(3 << 30)
    with pytest.raises(Misconfigured, match=r"exceeds the limit of 1\.0 GiB"):
        read_chain(path)


def test_number_of_5000_digits_is_refused() -> None:
    with pytest.raises(Misconfigured, match=r"^X must be an integer above zero, not \[5,0\d\d characters omitted\]$"):
        count_of({"X": "9" * 5_000}, "X", 1)
