"""The three variables of TLS: either all are set or none, and errors name the variable."""

from pathlib import Path

import pytest

from weft.config import rdma_choice, read_tls
from weft.model.errors import Misconfigured


@pytest.fixture
def env(tmp_path: Path) -> dict[str, str]:
    files = {"WEFT_TLS_CA": "ca.pem", "WEFT_TLS_CERT": "a.pem", "WEFT_TLS_KEY": "a.key"}
    for name in files.values():
        (tmp_path / name).write_text(f"what is in {name}")
        (tmp_path / name).chmod(0o600)
    return {variable: str(tmp_path / name) for variable, name in files.items()}


def test_tls_is_off_by_default() -> None:
    assert read_tls({}) is None
    assert read_tls({"WEFT_TLS_CA": " "}) is None


def test_all_files_are_read(env: dict[str, str]) -> None:
    settings = read_tls(env)

    assert settings is not None
    assert (settings.authority, settings.key) == (b"what is in ca.pem", b"what is in a.key")
    assert "what is in" not in repr(settings)


@pytest.mark.parametrize("missing", ["WEFT_TLS_CA", "WEFT_TLS_CERT", "WEFT_TLS_KEY"])
def test_missing_variable_is_named(env: dict[str, str], missing: str) -> None:
    del env[missing]

    with pytest.raises(Misconfigured, match=f"^{missing} is not set") as refusal:
        read_tls(env)

    assert refusal.value.variable == missing


@pytest.mark.parametrize("unreadable", ["WEFT_TLS_CA", "WEFT_TLS_CERT", "WEFT_TLS_KEY"])
def test_missing_file_names_variable(env: dict[str, str], unreadable: str) -> None:
    env[unreadable] += ".not"

    with pytest.raises(Misconfigured, match=f"^{unreadable}: cannot read .*: No such file"):
        read_tls(env)


def test_key_readable_by_others_is_refused(env: dict[str, str]) -> None:
    Path(env["WEFT_TLS_KEY"]).chmod(0o644)

    with pytest.raises(Misconfigured, match=r"^WEFT_TLS_KEY: others can read .*; run: chmod 600 "):
        read_tls(env)


def test_directory_is_refused(env: dict[str, str], tmp_path: Path) -> None:
    env["WEFT_TLS_CA"] = str(tmp_path)

    with pytest.raises(Misconfigured, match=r"^WEFT_TLS_CA: cannot read .*: Is a directory"):
        read_tls(env)


@pytest.mark.parametrize("choice", ["", "auto", "off"])
def test_tls_disables_rdma(choice: str) -> None:
    """RDMA does not encrypt."""
    assert rdma_choice({"WEFT_RDMA": choice, "WEFT_TLS_CERT": "a.pem"}) == "off"


def test_rdma_device_with_tls_is_refused() -> None:
    with pytest.raises(Misconfigured, match="WEFT_RDMA=mlx5_0 requires RDMA"):
        rdma_choice({"WEFT_RDMA": "mlx5_0", "WEFT_TLS_CERT": "a.pem"})
