"""Witness servers and the double of a Celestia node keep acknowledged blobs when they are killed."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest

from harness.servers import Coordinator
from tests.availability.stages import CLUSTER, NAMESPACE, PUBLISHER, SystemClock
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.ledger.availability.archive import Archive
from weft.ledger.availability.circuit_breaker import CircuitBreaker
from weft.ledger.availability.consistency import Expected, compare
from weft.ledger.availability.layer import Cursor, Layer
from weft.ledger.availability.layers import CelestiaLayer, EmergencyLayer, HttpxHttp, QuorumLayer, ValidatorAddress
from weft.ledger.journal.envelope import Publisher
from weft.model.availability import Role
from weft.model.errors import LayerFailed, LayerUnknown
from weft.model.signing_keys import parse_public_key

pytestmark = pytest.mark.process

DEADLINE_S = 20.0
TOKEN = "of these tests"


@pytest.fixture
def crew() -> Iterator[Crew]:
    with Crew({"WEFT_TOKENS": TOKEN.replace(" ", "-")}, without=OWN_SETTINGS) as made:
        yield made


def start_witness(crew: Crew, kind: str, directory: Path, port: int = 0) -> tuple[Child, str]:
    """Start a witness, and return its process and its URL."""
    child = crew.start(
        directory.name,
        "-m",
        "weft.ledger.availability.server",
        kind,
        "--data",
        str(directory),
        "--port",
        str(port),
        "--name",
        directory.name,
    )
    return child, child.line_with("listening on", DEADLINE_S).split(" listening on ")[1].strip()


def port_of(url: str) -> int:
    return int(url.partition("#")[0].rpartition(":")[2])


def run_with_http(test: Callable[[HttpxHttp], Awaitable[None]]) -> None:
    async def run_and_close() -> None:
        http = HttpxHttp()
        try:
            async with asyncio.timeout(DEADLINE_S):
                await test(http)
        finally:
            await http.close()

    asyncio.run(run_and_close())


async def blobs_of(layer: Layer) -> list[bytes]:
    found: list[bytes] = []
    after = Cursor("")
    while True:
        scan = await layer.scan(after, 100)
        found += [kept.blob for kept in scan.kept]
        after = scan.after
        if scan.is_end:
            return found


def emergency_layer(http: HttpxHttp, url: str) -> EmergencyLayer:
    return EmergencyLayer(http, SystemClock(), url, TOKEN.replace(" ", "-"))


def test_emergency_server_keeps_acknowledged_blobs(crew: Crew, tmp_path: Path) -> None:
    directory = tmp_path / "emergency"
    child, url = start_witness(crew, "emergency", directory)

    async def put_until_killed(http: HttpxHttp) -> None:
        layer = emergency_layer(http, url)
        for number in range(200):
            try:
                await layer.put(b"blob %d" % number)
            except LayerFailed:
                return
            answered.append(b"blob %d" % number)
            if number == 20:
                asyncio.get_running_loop().call_later(0.01, child.kill)
        pytest.fail("the server was not killed")

    async def read(http: HttpxHttp) -> None:
        found = await blobs_of(emergency_layer(http, url))
        assert found[: len(answered)] == answered
        assert len(found) <= len(answered) + 1, "more than the one pending blob was added"

    answered: list[bytes] = []
    run_with_http(put_until_killed)
    assert len(answered) > 20
    start_witness(crew, "emergency", directory, port_of(url))
    run_with_http(read)


def test_validators_keep_keys_and_blobs(crew: Crew, tmp_path: Path) -> None:
    started = [start_witness(crew, "validator", tmp_path / f"v{number}") for number in range(3)]

    def layer_of(http: HttpxHttp) -> QuorumLayer:
        addresses = [
            ValidatorAddress(url.partition("#")[0], parse_public_key(url.partition("#")[2])) for _, url in started
        ]
        assert all(address.public_key is not None for address in addresses)
        return QuorumLayer(
            http, SystemClock(), addresses, CLUSTER, TOKEN.replace(" ", "-"), threshold_percent=67, timeout_ms=5_000
        )

    async def put(http: HttpxHttp) -> None:
        layer = layer_of(http)
        await layer.put(b"before")
        await layer.close()

    async def put_and_read(http: HttpxHttp) -> None:
        layer = layer_of(http)
        await layer.put(b"after")
        assert await blobs_of(layer) == [b"before", b"after"]
        await layer.close()

    run_with_http(put)
    for number, (child, url) in enumerate(started):
        child.kill()
        again = start_witness(crew, "validator", tmp_path / f"v{number}", port_of(url))
        assert again[1] == url, "the validator has another key or address"
        started[number] = again
    run_with_http(put_and_read)


def test_consistency_report_finds_and_mends_a_validator(crew: Crew, tmp_path: Path) -> None:
    urls = [start_witness(crew, "validator", tmp_path / f"v{number}")[1] for number in range(3)]
    blob = b"a blob on a disk that rots"

    async def scenario(http: HttpxHttp) -> None:
        addresses = [ValidatorAddress(url.partition("#")[0], None) for url in urls]
        token = TOKEN.replace(" ", "-")
        layer = QuorumLayer(http, SystemClock(), addresses, CLUSTER, token, threshold_percent=67, timeout_ms=5_000)
        expected = [Expected([Role.SECONDARY], [[(await layer.put(blob)).commitment]])]
        layers = {Role.SECONDARY: CircuitBreaker(layer)}
        assert await compare(layers, expected) == (1, ())
        with (tmp_path / "v2" / "blobs.log").open("r+b") as file:
            file.seek(-3, os.SEEK_END)
            file.write(b"!!!")
        (detail,) = (await compare(layers, expected)).details
        assert detail.endswith(f"validator {addresses[2].url} had a damaged copy; it was repaired")
        assert (tmp_path / "v2" / "blobs.log").read_bytes().endswith(blob)
        assert await compare(layers, expected) == (1, ())

    run_with_http(scenario)


@pytest.mark.parametrize("has_key", [False, True])
def test_coordinator_warns_of_a_remote_validator_without_its_key(crew: Crew, tmp_path: Path, has_key: bool) -> None:
    _, url = start_witness(crew, "validator", tmp_path / "validator")
    address = f"0.0.0.0:{port_of(url)}"  # It reaches this machine, but is not a loopback address.
    coordinator = Coordinator(
        tmp_path / "coordinator",
        USE_MOCK_DA="true",
        ENABLE_FALLBACK="true",
        FALLBACK_DA_TYPE="quorum",
        QUORUM_VALIDATORS=f"{address}#{url.partition('#')[2]}" if has_key else address,
        WEFT_QUORUM_TOKEN=TOKEN.replace(" ", "-"),
    )
    coordinator.child.terminate()
    _, output = coordinator.end()
    assert ("has a validator without its key" in output) is not has_key, output


def test_public_witness_requires_token(tmp_path: Path) -> None:
    tokens = ("WEFT_TOKENS", "LLORCH_API_TOKEN")
    environment = {name: value for name, value in os.environ.items() if name not in tokens}
    ended = subprocess.run(
        [
            sys.executable,
            "-m",
            "weft.ledger.availability.server",
            "emergency",
            "--data",
            str(tmp_path),
            "--host",
            "0.0.0.0",
            "--port",
            "0",
        ],
        env=environment,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert ended.returncode == 2
    assert "WEFT_TOKENS" in ended.stderr


def test_second_witness_on_directory_is_refused(crew: Crew, tmp_path: Path) -> None:
    start_witness(crew, "emergency", tmp_path / "emergency")
    ended = subprocess.run(
        [
            sys.executable,
            "-m",
            "weft.ledger.availability.server",
            "emergency",
            "--data",
            str(tmp_path / "emergency"),
            "--port",
            "0",
        ],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert ended.returncode == 2
    assert "another witness" in ended.stderr


def test_celestia_double_keeps_its_chain(crew: Crew, tmp_path: Path) -> None:
    def start(port: int) -> tuple[Child, str, str]:
        flags = ["--block-ms", "20", "--file", str(tmp_path / "chain"), "--port", str(port), "--secret", "ab" * 32]
        child = crew.start("celestia", "-m", "weft.testing.celestia", *flags)
        url, token = child.line_with("listening on", DEADLINE_S).split(" listening on ")[1].split()
        return child, url, token

    child, url, token = start(0)

    def layer_of(http: HttpxHttp, archive: str) -> CelestiaLayer:
        return CelestiaLayer(
            http,
            SystemClock(),
            Archive(tmp_path / archive, layer="celestia"),
            Publisher(PUBLISHER),
            rpc_url=url,
            namespace=NAMESPACE,
            token=token,
            auth_header="Authorization",
            timeout_ms=5_000,
            poll_ms=20,
        )

    async def put(http: HttpxHttp) -> None:
        layer = layer_of(http, "archive")
        await layer.put(b"before")
        control = json.dumps({"fates": ["TIMES_OUT_AND_LANDS"]}).encode()
        await http.send("POST", f"{url}/control", headers={}, body=control, timeout_ms=5_000, answer_bytes_max=1_000)
        await layer.put(b"after a timeout")
        await layer.close()

    async def read(http: HttpxHttp) -> None:
        layer = layer_of(http, "another archive")
        assert await blobs_of(layer) == [b"before", b"after a timeout"]
        await layer.close()

    async def miss(http: HttpxHttp) -> None:
        layer = layer_of(http, "archive")
        with pytest.raises(LayerFailed) as failure:
            await layer.put(b"the node is down")
        assert not isinstance(failure.value, LayerUnknown)
        await layer.close()

    run_with_http(put)
    child.kill()
    run_with_http(miss)
    start(port_of(url))
    run_with_http(read)
