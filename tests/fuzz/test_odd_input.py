"""What the fuzzer has found in headers, small files and the output of other programs."""

from pathlib import Path

import pytest

from tests.fuzz import headers, lines
from tests.fuzz.running import Parser, outcome_of
from weft.api.server.redaction import redact_json
from weft.config import read_authorities
from weft.coordinator.committee.vault import FileVault
from weft.model.errors import Misconfigured
from weft.runtime.system_clock import SystemRandom


def test_truncated_vault_is_refused(tmp_path: Path) -> None:
    (tmp_path / "share").write_bytes(b"\xff")
    with pytest.raises(Misconfigured, match="restore"):
        FileVault(tmp_path, b"secret", SystemRandom()).read("share")


def test_certificate_with_a_foreign_character_is_refused(tmp_path: Path) -> None:
    (path := tmp_path / "ca.pem").write_text("-----BEGIN CERTIFICATE-----\né\n-----END CERTIFICATE-----\n")
    with pytest.raises(Misconfigured, match="is damaged"):
        read_authorities({"SSL_CERT_FILE": str(path)})


def test_range_at_a_huge_offset_is_the_wrong_one() -> None:
    with pytest.raises(OSError, match="the wrong range"):
        headers.file_with(b"Content-Range: bytes %s-3/10" % (b"9" * 5_000)).read_into(2, memoryview(bytearray(2)))


@pytest.mark.parametrize("name", [b"\n" * 120_000, b"\n Nodes=a CPU_IDs= Mem=" + b"9" * 5_000], ids=["lines", "digits"])
def test_slurm_job_may_have_any_name(name: bytes) -> None:
    assert outcome_of(Parser("job", lines.read_slurm_job, []), b"JobId=7 JobName=%s." % name) == "accepted"


def test_many_schemes_in_a_response_take_linear_time() -> None:
    body = b'["%s", "a://b://ada:hunter2@c"]' % (b"3://" * 100_000)
    assert outcome_of(Parser("redaction", redact_json, []), body) == "accepted"
    assert b"hunter2" not in redact_json(body)
