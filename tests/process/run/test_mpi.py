"""Open MPI and MPICH under `weft run`, for an ordinary user. `make test-rdma` runs them over verbs."""

import shutil

import pytest

from tests.prerequisites import needs_namespaces
from tests.process.conftest import PROGRAMS
from tests.process.native_and_paged import run_both
from tests.process.run.test_gate import pytestmark as of_gate

pytestmark = [
    *of_gate,
    needs_namespaces,
    pytest.mark.timeout(600),
    pytest.mark.skipif(
        not (shutil.which("mpicc.openmpi") and shutil.which("mpicc.mpich")),
        reason="apt-get install libopenmpi-dev libmpich-dev libucx-dev",
    ),
]


def compare(library, source, ranks, arguments, *, links="", may_serve_faults=False):
    build = f"test -e program || mpicc.{library} {PROGRAMS / source} {links} -o program"
    native, paged, messages = run_both(
        *("sh", "-ec", f"{build}; mpirun.{library} -n {ranks} ./program {arguments}"),
        may_serve_faults=may_serve_faults,
        LOCAL_MIB="64",
        TMPDIR="/tmp",
        # The machine may have fewer cores than ranks.
        OMPI_MCA_rmaps_base_oversubscribe="1",
    )
    assert paged == native
    assert "weft: program had" in messages
    assert ranks == 1 or "processes were paged" in messages
    assert not any(words in messages for words in ("stays local", "refuses", "EFAULT")), messages
    return native


@pytest.mark.parametrize("library", ["openmpi", "mpich"])
def test_ranks_are_paged_and_give_native_results(library):
    assert compare(library, "mpi_exchange.c", 2, "64 12 data") == "2 ranks, 0 wrong words\n"


@pytest.mark.parametrize(
    ("hooks", "may_serve_faults", "first"), [("openmpi", False, ""), ("ucx", True, ""), ("ucx", False, "-lc")]
)
def test_registration_cache_sees_each_release(hooks, may_serve_faults, first):
    """If the C library is loaded `first`, as with MPICH, the hooks patch Weft's functions instead."""
    links = f"{first} -lopen-pal -lucm -lucs"
    lines = compare("openmpi", "released_pages.c", 1, hooks, links=links, may_serve_faults=may_serve_faults)
    assert lines.count(": current") == 7
