"""`weft tls`: the certificates that it creates work, and existing files are protected."""

import os
import shlex
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from weft.cli.__main__ import weft
from weft.cli.join import instructions
from weft.client.connection.security import configure_tls
from weft.dataplane.tls import leave_tls, tls_names
from weft.model.errors import Misconfigured


@pytest.fixture(autouse=True)
def without_tls_after() -> Iterator[None]:
    yield
    leave_tls()


def invoke(*arguments: object) -> Result:
    return CliRunner().invoke(weft, ["tls", *map(str, arguments)])


def variables(directory: Path, name: str) -> dict[str, str]:
    return {
        "WEFT_TLS_CA": str(directory / "ca.pem"),
        "WEFT_TLS_CERT": str(directory / f"{name}.pem"),
        "WEFT_TLS_KEY": str(directory / f"{name}.key"),
    }


def test_created_certificates_are_usable(tmp_path: Path) -> None:
    made = invoke("init", tmp_path / "certificates")
    issued = invoke("issue", tmp_path / "certificates", "gpu-1", "gpu-2")

    assert (made.exit_code, issued.exit_code) == (0, 0)
    assert "weft tls issue" in made.output
    for variable in ("WEFT_TLS_CA=", "WEFT_TLS_CERT=", "WEFT_TLS_KEY="):
        assert variable in issued.output
    assert configure_tls(variables(tmp_path / "certificates", "gpu-1")) == ("gpu-1", "gpu-2")
    assert tls_names() == ("gpu-1", "gpu-2")


def test_keys_are_private(tmp_path: Path) -> None:
    umask = os.umask(0)
    try:
        invoke("init", tmp_path)
        invoke("issue", tmp_path, "a")
    finally:
        os.umask(umask)

    assert {stat.S_IMODE((tmp_path / name).stat().st_mode) for name in ("ca.key", "a.key")} == {0o600}


def test_authority_is_not_overwritten(tmp_path: Path) -> None:
    invoke("init", tmp_path)
    before = (tmp_path / "ca.key").read_text()

    again = invoke("init", tmp_path)

    assert again.exit_code == 1
    assert "ca.key: it already exists; move it first" in again.stderr
    assert (tmp_path / "ca.key").read_text() == before


def test_machine_cannot_have_name_of_authority_files(tmp_path: Path) -> None:
    invoke("init", tmp_path)
    before = (tmp_path / "ca.pem").read_text()

    assert invoke("issue", tmp_path, "ca").exit_code == 1
    assert (tmp_path / "ca.pem").read_text() == before


def test_missing_authority_is_reported_with_remedy(tmp_path: Path) -> None:
    refused = invoke("issue", tmp_path, "a")

    assert refused.exit_code == 1
    assert f"create the CA with `weft tls init {tmp_path}`" in refused.stderr


def test_invalid_node_name_is_refused(tmp_path: Path) -> None:
    invoke("init", tmp_path)

    assert invoke("issue", tmp_path, "a:b").exit_code == 1
    assert not (tmp_path / "a:b.key").exists()


def test_key_of_other_machine_is_refused(tmp_path: Path) -> None:
    invoke("init", tmp_path)
    invoke("issue", tmp_path, "a")
    invoke("issue", tmp_path, "b")

    with pytest.raises(Misconfigured, match=r"^WEFT_TLS_KEY is not the key of the certificate") as refusal:
        configure_tls({**variables(tmp_path, "a"), "WEFT_TLS_KEY": str(tmp_path / "b.key")})

    assert refusal.value.variable == "WEFT_TLS_KEY"
    assert tls_names() is None


def test_certificate_of_other_authority_is_refused(tmp_path: Path) -> None:
    for cluster in ("ours", "theirs"):
        invoke("init", tmp_path / cluster)
        invoke("issue", tmp_path / cluster, "a")

    with pytest.raises(Misconfigured, match=r"^WEFT_TLS_CERT was not signed by the CA in WEFT_TLS_CA"):
        configure_tls({**variables(tmp_path / "theirs", "a"), "WEFT_TLS_CA": str(tmp_path / "ours" / "ca.pem")})


def test_join_mentions_tls_when_configured(monkeypatch: pytest.MonkeyPatch) -> None:
    def lines() -> str:
        return "\n".join(instructions("http://10.0.0.1:8080", "10.0.0.1", "4GiB", secret_file="s", secret_known=True))

    assert "TLS" not in lines()
    monkeypatch.setenv("WEFT_TLS_CERT", "/certs/a.pem")
    assert "weft tls issue" in lines()
    assert "WEFT_TLS_KEY" in lines()


def test_printed_commands_can_be_pasted(tmp_path: Path) -> None:
    directory = tmp_path / "ada's ca"
    printed = invoke("init", directory).stdout.partition("each machine: ")[2]
    assert shlex.split(printed) == ["weft", "tls", "issue", str(directory), "NAME"]
    printed = invoke("issue", directory, "ada").stdout.splitlines()[1]
    assert dict(word.split("=") for word in shlex.split(printed)) == variables(directory, "ada")
