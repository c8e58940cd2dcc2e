"""Tokens and the native core's settings, as files and environment files hold them."""

import os
import shlex
import socket
from pathlib import Path

import pytest

from weft import config
from weft.api.client import token_source
from weft.api.client.token_source import TokenSource
from weft.model.errors import BadArgument, Misconfigured
from weft.runtime.secret_socket import serve_secret


@pytest.mark.parametrize("variable", ["WEFT_TOKENS", "LLORCH_API_TOKEN"])
def test_token_is_required_on_loopback_once_it_is_set(tmp_path: Path, variable: str) -> None:
    assert config.read_coordinator_settings({}, data_dir=str(tmp_path)).trusts_own_user
    assert not config.read_coordinator_settings({variable: "abc"}, data_dir=str(tmp_path)).trusts_own_user
    assert "abc" in config.read_coordinator_settings({variable: "abc"}, data_dir=str(tmp_path)).tokens


@pytest.mark.parametrize(
    "text",
    [
        '"a"\r\n"b"\r\n',
        '"a,b"',
        "'a','b'",
        "# rotated in May\na\n#old\nb",
        'export LLORCH_API_TOKEN="a,b"\n',
        "\ufeffa, b",
    ],
)
def test_token_file_gives_exactly_its_tokens(tmp_path: Path, text: str) -> None:
    (path := tmp_path / "tokens").write_text(text)
    assert config.read_token_file(path) == ("a", "b")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can listen as another user")
def test_secret_from_another_users_socket_is_refused(tmp_path):
    name = f"weft-test-squatter-{os.getpid()}"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"\0{name}")
        os.seteuid(65_534)
        try:
            listener.listen()
        finally:
            os.seteuid(0)
        with pytest.raises(Misconfigured, match="belongs to another user"):
            config.find_secret({"WEFT_DATA_DIR": str(tmp_path), "WEFT_SECRET_SOCKET": name})


def test_secret_of_a_job_comes_from_its_socket_unless_another_is_given(tmp_path):
    env = {"WEFT_DATA_DIR": str(tmp_path), "WEFT_SECRET_SOCKET": f"weft-test-{os.getpid()}"}
    with pytest.raises(Misconfigured, match="weft secret show"):
        config.find_secret(env)
    serve_secret(env["WEFT_SECRET_SOCKET"], b"of the job")
    serve_secret(env["WEFT_SECRET_SOCKET"], b"of a second lender on this node")
    assert config.find_secret(env) == b"of the job"
    assert config.find_secret(env | {"WEFT_SECRET": "another"}) == b"another"


def test_program_follows_its_token_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (path := tmp_path / "tokens").write_text("old")
    monkeypatch.delenv("WEFT_TOKENS", raising=False)
    monkeypatch.setenv("LLORCH_API_TOKEN_FILE", str(path))
    monkeypatch.setattr(token_source, "_FRESH_S", 0)
    source = TokenSource(None)
    path.write_text("")
    assert source.current() == "old"
    path.write_text("new")
    assert source.current() == "new"


def test_given_token_loses_its_line_end() -> None:
    assert TokenSource("abc\r\n").current() == "abc"
    with pytest.raises(BadArgument, match="exactly one token"):
        TokenSource("abc\ndef")


@pytest.mark.parametrize("off", ['"off"', "off\r", "OFF", "0", "false"])
def test_native_core_gets_clean_settings(off: str) -> None:
    env = {"WEFT_COMPRESSED_TIER": off, "WEFT_COMPRESSION": "'always'"}
    config.clean_native_settings(env)
    assert env == {"WEFT_COMPRESSED_TIER": "off", "WEFT_COMPRESSION": "always"}


def test_tier_can_be_told_to_compress_always() -> None:
    env = {"WEFT_COMPRESSED_TIER": "'Always'"}
    config.clean_native_settings(env)
    assert env == {"WEFT_COMPRESSED_TIER": "always"}


@pytest.mark.parametrize("variable", ["WEFT_COMPRESSED_TIER", "WEFT_COMPRESSION"])
def test_wrong_setting_of_the_native_core_is_refused(variable: str) -> None:
    with pytest.raises(Misconfigured, match=variable):
        config.clean_native_settings({variable: "of"})


def test_second_user_is_told_who_runs_weft(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "7").mkdir()
    (tmp_path / "7" / "cmdline").write_bytes(b"python\0-m\0weft.agent\0--remembered\0--lend\0001\0")
    env = {"WEFT_DATA_DIR": str(tmp_path)}
    assert config.advice_for_second_user(env, tmp_path) is None
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert "`weft join`, run by" in (config.advice_for_second_user(env, tmp_path) or "")
    assert config.advice_for_second_user(env | {"WEFT_SECRET": "known"}, tmp_path) is None


@pytest.mark.parametrize("secret", ["0f" * 32, "two/lines+\nof=base64", "pa$$ w\"o@rd#'"])
def test_invitation_passes_through_a_shell(secret: str) -> None:
    text = config.write_invitation(secret, "10.0.0.1", 8080)
    assert shlex.quote(text) == text
    assert config.parse_invitation(text).secret == secret
    assert (secret in text) == secret.isalnum()
