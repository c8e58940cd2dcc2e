"""Settings of a node: wrong ones are refused before it starts, with the values in the message."""

from pathlib import Path

import pytest

from weft.agent.settings import NodeSettings, read_settings
from weft.config import every_address, is_wildcard
from weft.dataplane import MachineMemory
from weft.model.errors import Misconfigured, WeftError

GIB = 1 << 30


def settings(tmp_path: Path, env: dict[str, str] | None = None, **flags: object) -> NodeSettings:
    return read_settings(
        {"WEFT_DATA_DIR": str(tmp_path), **(env or {})},
        hostname="box",
        cpu_count=8,
        memory=MachineMemory(total_bytes=16 * GIB, available_bytes=8 * GIB),
        **{"route_to": lambda host: "10.0.0.7", **flags},  # type: ignore[arg-type]
    )


def test_default_node_lends_nothing_on_loopback(tmp_path: Path) -> None:
    result = settings(tmp_path)

    assert (result.name, result.lend_bytes, result.listen_host, result.host) == ("box", 0, "127.0.0.1", "127.0.0.1")
    assert (result.url, result.cluster_name) == ("http://127.0.0.1:8080", "weft")


def test_lending_more_than_machine_has_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Misconfigured, match=r"20\.0 GiB exceeds .* 16\.0 GiB total, 8\.0 GiB"):
        settings(tmp_path, lend="20GiB")


def test_node_starts_while_programs_use_what_it_may_lend(tmp_path: Path) -> None:
    assert settings(tmp_path, lend="12GiB").lend_bytes == 12 << 30


def test_public_address_requires_secret(tmp_path: Path) -> None:
    with pytest.raises(Misconfigured, match="WEFT_SECRET"):
        settings(tmp_path, host="10.0.0.7")

    assert settings(tmp_path, {"WEFT_SECRET": "s"}, host="10.0.0.7").host == "10.0.0.7"


def test_remote_coordinator_determines_announced_address(tmp_path: Path) -> None:
    with pytest.raises(Misconfigured, match=r"10\.0\.0\.7"):
        settings(tmp_path, coordinator="http://10.0.0.1:8080")

    result = settings(tmp_path, {"WEFT_SECRET": "s"}, coordinator="http://10.0.0.1:8080")
    assert (result.host, result.host_changes, result.url) == ("10.0.0.7", True, "http://10.0.0.1:8080")
    assert is_wildcard(result.listen_host)


def test_wildcard_address_advertises_one_address(tmp_path: Path) -> None:
    result = settings(tmp_path, {"WEFT_SECRET": "s"}, host="0.0.0.0")

    assert (result.listen_host, result.host, result.host_changes) == ("0.0.0.0", "10.0.0.7", True)


@pytest.mark.parametrize(
    ("flags", "listens_at", "announces"),
    [
        ({"host": "127.0.0.1"}, "127.0.0.1", "127.0.0.1"),
        ({"host": "203.0.113.7"}, every_address(), "203.0.113.7"),
        ({"host": "2001:db8::7"}, every_address(), "2001:db8::7"),
        ({"host": "203.0.113.7", "listen": "127.0.0.1"}, "127.0.0.1", "203.0.113.7"),
        ({"listen": "127.0.0.1"}, "127.0.0.1", "127.0.0.1"),
    ],
)
def test_node_binds_what_is_here_and_announces_what_is_set(
    tmp_path: Path, flags: dict[str, str], listens_at: str, announces: str
) -> None:
    result = settings(tmp_path, {"WEFT_SECRET": "s"}, **flags)

    assert (result.listen_host, result.host, result.host_changes) == (listens_at, announces, False)


def test_own_name_in_the_hosts_file_stands_for_the_network_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.config.resolve_host", lambda host, _: {"box": "127.0.1.1"}.get(host, host))
    monkeypatch.setattr("weft.client.connection.announced_address.reachable_address", lambda: "203.0.113.7")

    result = settings(tmp_path, {"WEFT_SECRET": "s"}, host="box")
    assert (is_wildcard(result.listen_host), result.host, result.host_changes) == (True, "203.0.113.7", True)
    assert settings(tmp_path, host="127.0.0.1").listen_host == "127.0.0.1"


def test_node_starts_before_the_network_is_up(tmp_path: Path) -> None:
    def no_route(host: str) -> str:
        raise Misconfigured(f"no route to {host}", variable="--host")

    result = settings(tmp_path, {"WEFT_SECRET": "s"}, coordinator="http://10.0.0.1:8080", route_to=no_route)
    assert (result.host, result.host_changes) == ("127.0.0.1", True)


@pytest.mark.parametrize("name", ["a b", "a/b", "", "x" * 257])
def test_invalid_node_name_is_refused(tmp_path: Path, name: str) -> None:
    if name:
        with pytest.raises(Misconfigured, match="--name"):
            settings(tmp_path, name=name)
    else:
        assert settings(tmp_path, name=name).name == "box"


@pytest.mark.parametrize(("first", "last"), [(0, 10), (20, 10), (1, 65536)])
def test_invalid_port_range_is_refused(tmp_path: Path, first: int, last: int) -> None:
    with pytest.raises(Misconfigured, match="not a port range"):
        settings(tmp_path, port_first=first, port_last=last)


def test_invalid_size_is_refused(tmp_path: Path) -> None:
    with pytest.raises(WeftError, match="is not a size"):
        settings(tmp_path, lend="lots")
