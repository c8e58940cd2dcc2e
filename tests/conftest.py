"""Options of the whole test suite, and the journal servers and GPU drivers that its tests share."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.dataplane.gpus import VARIABLE, Driver, build_double
from tests.journal_servers import NatsCluster, NatsServer, PostgresServer
from weft.dataplane import gpu_memory

# What tests start must not talk to the network of this machine. Those of discovery turn it on in networks of their own.
os.environ["WEFT_DISCOVERY"] = "off"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="store current results as the expected ones")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the files that start processes first. They take longest, and a long file at the end leaves CPUs idle."""
    items.sort(key=lambda item: "process" not in item.path.parts)


@pytest.fixture
def without_tier(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pages that leave this process go straight to their lenders, however well they compress."""
    monkeypatch.setenv("WEFT_COMPRESSED_TIER", "off")


@pytest.fixture(scope="session")
def cuda_double(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Compile the double of CUDA's driver. A process can load only one."""
    return build_double(tmp_path_factory.mktemp("driver"))


@pytest.fixture(scope="module")
def driver(request: pytest.FixtureRequest) -> Iterator[Driver]:
    """Return the CUDA driver that this process uses: the double, unless the environment names another."""
    with pytest.MonkeyPatch.context() as patch:
        if VARIABLE not in os.environ:
            patch.setenv(VARIABLE, str(request.getfixturevalue("cuda_double")))
        # Otherwise its warnings about GPUs would appear in the reports of later tests.
        patch.setattr(gpu_memory, "_prepared", {})
        made = Driver()
        yield made
        assert made.faults == 0, "calls to the driver double were wrong; see the captured output"


@pytest.fixture(scope="session")
def nats_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NatsServer]:
    """Run one NATS server for all tests. Each test uses a stream of its own."""
    server = NatsServer(tmp_path_factory.mktemp("nats"))
    yield server
    server.kill()


@pytest.fixture
def nats_cluster(tmp_path: Path) -> Iterator[NatsCluster]:
    """Run three NATS servers for one test, which may kill some."""
    cluster = NatsCluster(tmp_path)
    yield cluster
    cluster.kill()


@pytest.fixture(scope="session")
def postgres_server() -> Iterator[PostgresServer]:
    """Run one PostgreSQL server for all tests. Each test uses a schema of its own."""
    server = PostgresServer()
    yield server
    server.kill()
