"""A node's certificate is renewed while it runs."""

import time
from collections.abc import Iterator

import pytest

from weft.agent.certificate_watch import CertificateWatch
from weft.config import TlsSettings
from weft.dataplane.tls import issue_certificate, leave_tls, make_authority, prepare_tls

NOW_S = int(time.time())


@pytest.fixture
def issued() -> Iterator[list[TlsSettings]]:
    """Return two certificates of one node; the process uses the first."""
    authority, key = make_authority(now_s=NOW_S, lasts_s=86_400)
    made = []
    for _ in range(2):
        certificate, own_key = issue_certificate(key, ("a",), now_s=NOW_S, lasts_s=86_400)
        made.append(TlsSettings(authority=authority.encode(), certificate=certificate.encode(), key=own_key.encode()))
    prepare_tls(authority=made[0].authority, certificate=made[0].certificate, key=made[0].key)
    yield made
    leave_tls()


def test_renewed_certificate_is_used_once(issued: list[TlsSettings]) -> None:
    files, said = [issued[0]], list[str]()
    watch = CertificateWatch(lambda: files[-1], said.append)
    watch.look()
    assert said == []
    files.append(issued[1])
    watch.look()
    watch.look()
    assert said == ["new connections use the renewed certificate"]


def test_files_that_do_not_fit_together_are_reported_once(issued: list[TlsSettings]) -> None:
    mixed = TlsSettings(authority=issued[0].authority, certificate=issued[1].certificate, key=issued[0].key)
    files, said = [issued[0]], list[str]()
    watch = CertificateWatch(lambda: files[-1], said.append)
    files.append(mixed)
    watch.look()
    assert said == [], "the files may be half replaced"
    watch.look()
    watch.look()
    assert said == ["keeping the previous certificate: WEFT_TLS_KEY is not the key of the certificate in WEFT_TLS_CERT"]
