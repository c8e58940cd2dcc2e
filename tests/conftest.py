"""Options of the whole test suite, and the coordinators, journal servers and GPU drivers that its tests share."""

import gc
import inspect
import os
import signal
from collections.abc import AsyncIterator, Generator, Iterator
from pathlib import Path

import pytest

from harness.gpu.driver import VARIABLE, Driver, build_double
from harness.journal_servers import NatsCluster, NatsServer, PostgresServer
from harness.unavailable import Unavailable
from tests.api_client import ApiClient, FakeLender, running_coordinator
from tests.availability.lab import Lab
from tests.markers import settings_of
from tests.net_plugins import net_plugin, strict_libraries  # noqa: F401 - fixtures.
from tests.short_suite import is_short, may_have_short_tests
from weft import _native
from weft.config.cluster_variables import OWN_SETTINGS
from weft.dataplane import encryption, gpu_memory

# With these, programs print colours into pipes, none on terminals, or lines of another width.
OUTPUT_SETTINGS = ("COLUMNS", "FORCE_COLOR", "LINES", "NO_COLOR", "TTY_COMPATIBLE")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="store current results as the expected ones")
    parser.addoption("--suite", choices=("short", "rest"), help="only the tests of `make test`, or only the others")


def pytest_sessionstart() -> None:
    """Keep the settings of the caller's shell from the tests. pytest has chosen its own colours by now."""
    for name in (*OWN_SETTINGS, *OUTPUT_SETTINGS):
        os.environ.pop(name, None)
    # A shell ignores SIGINT in its background jobs, and their children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # A proxy stays set for the tests that install packages.
    direct = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
    os.environ["no_proxy"] = ",".join(filter(None, (direct, "127.0.0.1", "localhost")))
    # Tests must not talk to the network of this machine. Those of discovery turn it on in networks of their own.
    os.environ["WEFT_DISCOVERY"] = "off"
    # Each child would compile Weft anew.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    # By default, the idle threads of OpenBLAS spin for 2**28 cycles in each process that imports NumPy.
    os.environ.setdefault("OPENBLAS_THREAD_TIMEOUT", "4")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if config.getoption("suite") == "short" and not may_have_short_tests(collection_path) else None


def pytest_collection_modifyitems(items: list[pytest.Item], config: pytest.Config) -> None:
    if suite := config.getoption("suite"):
        others = {item for item in items if is_short(item) != (suite == "short")}
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]
    # The files that start processes run first. They take longest, and a long file at the end leaves CPUs idle.
    items.sort(key=lambda item: "process" not in item.path.parts)


def pytest_collection_finish() -> None:
    """Keep the collector away from modules and collected tests. It would walk through them again and again."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup() -> Generator[None]:
    """Skip a test if the harness finds that this machine lacks something."""
    try:
        return (yield)
    except Unavailable as why:
        pytest.skip(str(why))


pytest_runtest_call = pytest_runtest_setup


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test that takes a `Lab` in the lab's virtual time. AnyIO's plugin runs all other `async` tests."""
    if not isinstance(lab := pyfuncitem.funcargs.get("lab"), Lab):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    lab.run(pyfuncitem.obj(**arguments))
    return True


def _forget_encryption() -> Iterator[None]:
    """A process remembers which secrets are those of encrypted clusters, and tests use the same secrets again."""
    secrets, require = set(), _native.require_encryption
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(
            _native, "require_encryption", lambda secret, is_on: (secrets.add(secret), require(secret, is_on))
        )
        yield
    for secret in (*secrets, None):
        encryption.require_encryption(secret, is_required=False)


# A module's fixtures are set up before those of its first test.
own_encryption = pytest.fixture(_forget_encryption, autouse=True, scope="module", name="own_encryption")
fresh_encryption = pytest.fixture(_forget_encryption, autouse=True, name="fresh_encryption")


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture
async def client(request: pytest.FixtureRequest) -> AsyncIterator[ApiClient]:
    """A client of a new coordinator in this process. The marker `coordinator` has its settings."""
    async with running_coordinator(**settings_of(request, "coordinator")) as made:
        yield made


@pytest.fixture
async def lender(client: ApiClient) -> FakeLender:
    """The node `a`, alone in a new cluster of the coordinator."""
    made = FakeLender(client, "a")
    await client.create_cluster(made)
    return made


@pytest.fixture
def lab(request: pytest.FixtureRequest) -> Lab:
    """Layers in memory, in virtual time. The marker `lab` has its settings; with `on_disk` it keeps its cursors."""
    settings = settings_of(request, "lab")
    directory = request.getfixturevalue("tmp_path") if settings.pop("on_disk", False) else None
    return Lab(directory=directory, **settings)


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
    with NatsServer(tmp_path_factory.mktemp("nats")) as server:
        yield server


@pytest.fixture
def nats_cluster(tmp_path: Path) -> Iterator[NatsCluster]:
    """Run three NATS servers for one test, which may kill some."""
    with NatsCluster(tmp_path) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def postgres_server() -> Iterator[PostgresServer]:
    """Run one PostgreSQL server for all tests. Each test uses a schema of its own."""
    with PostgresServer() as server:
        yield server
