"""A process that cannot handle the faults of system calls copies a value only while memory is plentiful."""

from types import SimpleNamespace

import numpy as np
import pytest

from tests.process.conftest import Pool
from weft.client.arrays import local_view
from weft.client.sharing import publishing

pytestmark = pytest.mark.process

MIB = 1 << 20


@pytest.mark.parametrize(
    ("available_mib", "is_paged"), [([70, 62, 54, 46, 38], False), ([60], True), ([70, 62, 30], True)]
)
def test_copy_gives_way_to_paging(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, available_mib: list[int], is_paged: bool
) -> None:
    value = np.arange(32 * MIB // 8)
    pool.cluster.share("value", value)
    readings = (SimpleNamespace(available_bytes=mib * MIB) for mib in available_mib)
    monkeypatch.setattr(local_view, "report_machine", lambda: {"kernel_faults": False})
    monkeypatch.setattr(local_view, "measure_memory", lambda: next(readings))
    monkeypatch.setattr(local_view, "_CHUNK_BYTES", 8 * MIB)
    monkeypatch.setattr(publishing, "paged_view", lambda *_: pytest.fail("paged"))
    if is_paged:
        with pytest.raises(pytest.fail.Exception, match="paged"):
            pool.cluster.shared("value")
    else:
        assert np.array_equal(pool.cluster.shared("value"), value)
