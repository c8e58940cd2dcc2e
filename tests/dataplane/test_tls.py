"""TLS between endpoints: transfers, and the errors for connections that cannot be made."""

import ssl
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import weft
from harness.gpu.driver import Driver, GpuArray
from weft import _native
from weft.client.connection.security import configure_tls
from weft.coordinator.tls_context import server_context
from weft.dataplane.endpoint import Endpoint
from weft.dataplane.tls import issue_certificate, leave_tls, make_authority, prepare_tls, tls_names
from weft.model.errors import BadArgument, CertificateRefused, Misconfigured, NotSupported, TlsMismatch

SECRET = b"a test's secret"


class Authority:
    """The certificate authority of a cluster."""

    def __init__(self) -> None:
        self.certificate, self.key = make_authority(now_s=int(time.time()), lasts_s=3600)

    def configure(self, *names: str, made_s_ago: int = 0) -> None:
        certificate, key = issue_certificate(self.key, names, now_s=int(time.time()) - made_s_ago, lasts_s=3600)
        prepare_tls(authority=self.certificate.encode(), certificate=certificate.encode(), key=key.encode())


@pytest.fixture
def authority() -> Authority:
    return Authority()


@pytest.fixture(autouse=True)
def without_tls_after() -> Iterator[None]:
    yield
    leave_tls()


def endpoint(name: str | None = None) -> Endpoint:
    return Endpoint.listen(secret=SECRET, name=name, transport="tcp")


def test_transfers_over_tls(authority: Authority) -> None:
    authority.configure("gpu-1")
    content = bytearray(range(256)) * 4096
    with (
        endpoint("owner") as owner,
        owner.register(content) as memory,
        endpoint() as other,
        other.connect(owner.metadata) as peer,
    ):
        into = bytearray(len(content))
        assert peer.read_now(memory.advertise(), into) == len(content)
        assert into == content
        peer.write(memory.advertise(), b"written", offset=5).wait()
        assert content[5:12] == b"written"
        # A process is named after its machine's certificate and its own name.
        assert peer.name == "gpu-1:owner"


def test_gpu_transfers_over_tls(authority: Authority, driver: Driver) -> None:
    authority.configure("gpu-1")
    content = bytes(range(256)) * 20_000
    shared, into = GpuArray(driver, content), GpuArray(driver, len(content))
    with endpoint("owner") as owner, owner.register(shared) as memory, endpoint() as other:
        peer, advert = other.connect(owner.metadata), memory.advertise()
        peer.read_now(advert, into)
        assert bytes(into) == content
        peer.write(advert, GpuArray(driver, content[::-1])).wait()
        assert bytes(shared) == content[::-1]


def test_connection_between_tls_and_plain_fails(authority: Authority) -> None:
    with endpoint("plain") as plain:
        authority.configure("gpu-1")
        with endpoint("secure") as secure:
            with pytest.raises(TlsMismatch, match="plain has no TLS; set WEFT_TLS_CA"):
                secure.connect(plain.address)
            with pytest.raises(TlsMismatch, match="gpu-1:secure accepts only TLS; set WEFT_TLS_CA"):
                plain.connect(secure.address)


def test_certificate_of_other_authority_is_refused(authority: Authority) -> None:
    authority.configure("gpu-1")
    with endpoint("ours") as ours:
        Authority().configure("gpu-1")
        with endpoint("theirs") as theirs, pytest.raises(CertificateRefused, match="a different CA") as refusal:
            theirs.connect(ours.address)
    assert refusal.value.peer == f"{ours.address[0]}:{ours.address[1]}"


def test_expired_certificate_is_refused_at_start(authority: Authority) -> None:
    with pytest.raises(Misconfigured, match=r"^WEFT_TLS_CERT has expired") as refusal:
        authority.configure("gpu-1", made_s_ago=7200)

    assert refusal.value.variable == "WEFT_TLS_CERT"
    assert tls_names() is None


def test_unencrypted_transports_are_refused_under_tls(authority: Authority) -> None:
    authority.configure("gpu-1")

    with pytest.raises(NotSupported, match="RDMA does not encrypt"):
        _native.use_rdma()
    with pytest.raises(BadArgument, match="tcpx cannot be used with TLS"):
        Endpoint.listen(secret=SECRET, transport="tcpx")


def test_rdma_setting_conflicts_with_certificates(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    certificate, key = issue_certificate(authority.key, ("gpu-1",), now_s=int(time.time()), lasts_s=3600)
    texts = {"WEFT_TLS_CA": authority.certificate, "WEFT_TLS_CERT": certificate, "WEFT_TLS_KEY": key}
    for variable, text in texts.items():
        path = tmp_path / variable
        path.touch(mode=0o600)
        path.write_text(text)
        monkeypatch.setenv(variable, str(path))
    monkeypatch.setenv("WEFT_TRANSPORT", "rdma")

    with pytest.raises(Misconfigured, match="WEFT_TRANSPORT=rdma cannot use TLS"):
        weft.Endpoint(secret=SECRET)
    assert configure_tls({}) is None
    assert tls_names() == ("gpu-1",)


@pytest.mark.parametrize("header", ["ENCRYPTED PRIVATE KEY-----", "EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED"])
def test_key_with_a_password_is_refused_with_the_remedy(authority: Authority, header: str) -> None:
    certificate, _ = issue_certificate(authority.key, ["a"], now_s=int(time.time()), lasts_s=3600)
    key = f"-----BEGIN {header}\nAAAA\n-----END {header.splitlines()[0]}\n"
    with pytest.raises(Misconfigured, match=r"^WEFT_TLS_KEY .* password; decrypt it"):
        prepare_tls(authority=authority.certificate.encode(), certificate=certificate.encode(), key=key.encode())


@pytest.mark.parametrize(
    ("indent", "line_end", "encoding"),
    [("    ", "\n", "utf-8"), ("", "  \r\n", "utf-8-sig")],
    ids=["from YAML", "from Notepad"],
)
def test_pem_is_accepted_as_editors_save_it(authority: Authority, indent: str, line_end: str, encoding: str) -> None:
    def saved(pem: str) -> bytes:
        return "".join(indent + line + line_end for line in pem.splitlines()).encode(encoding)

    certificate, key = issue_certificate(authority.key, ["a"], now_s=int(time.time()), lasts_s=3600)
    prepare_tls(authority=saved(authority.certificate), certificate=saved(certificate), key=saved(key))
    with endpoint("owner") as owner, endpoint() as other, other.connect(owner.metadata) as peer:
        assert peer.name == "a:owner"


def test_derived_certificate_passes_strict_verification() -> None:
    """Python 3.13 verifies like this by default, which requires an authority key identifier."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_verify_locations(cadata=_native.coordinator_certificate(b"a secret")[0])
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(down, up, server_hostname="coordinator.weft.invalid")
    for side in (client, server_context(b"a secret").wrap_bio(up, down, server_side=True)):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    assert ssl.cert_time_to_seconds(client.getpeercert()["notBefore"]) == 0
