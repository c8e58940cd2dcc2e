"""Messages and exceptions show URLs without their secrets."""

import errno
import traceback

import pytest

from weft.model.url_redaction import redact, redacted_errors

SIGNED = "https://ada:hunter2@host/file?sig=hunter2"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (SIGNED, "https://host/file"),
        (f"cannot read {SIGNED}: 403, url='{SIGNED}'", "cannot read https://host/file: 403, url='https://host/file'"),
        ("weftcache::zip://a::sftp://ada:p@ss@host:22/b.zip", "weftcache::zip://a::sftp://host:22/b.zip"),
        ("s3://KEY:se/cret@bucket/a@b", "s3://bucket/a@b"),
        ("https://token@host/a?name=UTF-8''a&sig=b", "https://host/a"),
        ("abfs://box@account/a?sv=1&sig=b", "abfs://box@account/a"),
        ("http://host:80?mail=a@b&sig=c", "http://host:80"),
    ],
)
def test_secrets_are_removed(text: str, shown: str) -> None:
    assert redact(text) == shown


@pytest.mark.parametrize("text", ["/a?b=c", "s3://b/part-?.csv", "hf://datasets/a@main", "http://[::1]:80/a@2x.png"])
def test_other_text_is_unchanged(text: str) -> None:
    assert redact(text) == text


class OwnMessageError(Exception):
    def __str__(self) -> str:
        return SIGNED


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (FileNotFoundError([SIGNED]), FileNotFoundError),
        (OSError(errno.EACCES, "denied", SIGNED), PermissionError),
        (ValueError("https://host/file"), ValueError),
        (OwnMessageError(), OSError),
    ],
)
def test_traceback_has_no_secret(error: Exception, kind: type[Exception]) -> None:
    with pytest.raises(kind, match="https://host/file") as raised, redacted_errors():
        raise error from KeyError(SIGNED)
    assert "hunter2" not in "".join([repr(raised.value), *traceback.format_exception(raised.value)])
