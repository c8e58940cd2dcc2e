"""The journal setting: valid forms, and the errors for invalid ones."""

import pytest

from weft.model.errors import Misconfigured
from weft.model.journal_address import JournalKind, parse_journal


@pytest.mark.parametrize(
    ("text", "kind", "servers", "name", "replicas", "monitor"),
    [
        ("memory", "memory", (), "weft", 1, ""),
        (" sqlite ", "sqlite", (), "weft", 1, ""),
        ("nats://a:4222?monitor=none", "nats", ("nats://a:4222",), "weft", 1, ""),
        (
            "nats://u:p@a:1,b:2/log?replicas=3&monitor=a:3,b:4",
            "nats",
            ("nats://u:p@a:1", "nats://u:p@b:2"),
            "log",
            3,
            "http://a:3 http://b:4",
        ),
        ("postgres://u:p@h/db", "postgres", ("postgresql://u:p@h/db",), "weft", 1, ""),
        (
            "postgres://u:p@h:1,i:2/db",
            "postgres",
            ("postgresql://u:p@h:1/db", "postgresql://u:p@i:2/db"),
            "weft",
            1,
            "",
        ),
        (
            "postgresql://h:5/db?schema=mine&sslmode=require",
            "postgres",
            ("postgresql://h:5/db?sslmode=require",),
            "mine",
            1,
            "",
        ),
    ],
)
def test_setting_names_journal_servers_and_options(
    text: str, kind: str, servers: tuple[str, ...], name: str, replicas: int, monitor: str
) -> None:
    location = parse_journal(text, "WEFT_JOURNAL")
    found = (location.kind, location.servers, location.name, location.replicas, " ".join(location.monitors))
    assert found == (kind, servers, name, replicas, monitor)
    assert location.is_shared == (location.kind in (JournalKind.NATS, JournalKind.POSTGRES))
    assert "u:p" not in location.shown


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("", "memory, sqlite"),
        ("redis://u:secret@h", "redis"),
        ("nats://", "names no server"),
        ("nats://u:secret@a:1,,b:2", "names no server"),
        ("nats://a:1?replicas=2", "replicas"),
        ("nats://a:1?replica=3", "replica"),
        ("nats://a:1/Two Words?monitor=none", "name"),
        ("postgres://u:secret@h", "database"),
        ("nats://[x", "not a valid address"),
        ("postgres://u:secret@[x/db", "not a valid address"),
        ("postgres://h/db?schema=a-b", "name"),
        ("nats://u:se/secret@a:1", "%2F"),
        ("nats://u:se?secret@a:1", "%3F"),
        ("postgres://u:se#secret@a/db", "%23"),
        ("nats://u:[secret@a:1", "%5B"),
        ("u/secret@a:4222", "%2F"),
    ],
)
def test_wrong_setting_is_refused_without_its_password(text: str, what: str) -> None:
    with pytest.raises(Misconfigured, match=what) as refusal:
        parse_journal(text, "WEFT_JOURNAL")
    assert refusal.value.variable == "WEFT_JOURNAL"
    assert "secret" not in str(refusal.value)


def test_overlong_address_is_refused():
    """Each host would get a copy of the rest."""
    with pytest.raises(Misconfigured, match="longer than 8,192"):
        parse_journal(f"postgres://{'a,' * 2_500}a/{'b' * 5_000}", "WEFT_JOURNAL")


@pytest.mark.parametrize("scheme", ["postgres", "nats"])
@pytest.mark.parametrize("server", ["ada:hunter2", "ada:hunter2@db:x", "db:1,db:99999", "db:-1", "a..b"])
def test_invalid_server_is_refused_and_not_repeated(scheme: str, server: str) -> None:
    with pytest.raises(Misconfigured, match="invalid host or port") as refusal:
        parse_journal(f"{scheme}://{server}/db", "WEFT_JOURNAL")
    assert "hunter2" not in str(refusal.value)


def test_invalid_monitor_is_refused() -> None:
    with pytest.raises(Misconfigured, match="invalid host or port"):
        parse_journal("nats://a?monitor=a:99999", "WEFT_JOURNAL")


@pytest.mark.parametrize("server", ["[::1]:5432", "%2Frun%2Fpostgresql", "db_1.example.", ":5432"])
def test_unusual_server_is_accepted(server: str) -> None:
    assert parse_journal(f"postgres://{server}/db", "WEFT_JOURNAL").servers == (f"postgresql://{server}/db",)
