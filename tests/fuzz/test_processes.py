"""Users' text in the kernel's files may be any bytes, and may look like the kernel's own."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fuzz import processes


@pytest.mark.parametrize(
    "read",
    [
        processes.read_with_name,
        processes.read_mappings,
        processes.read_swaps,
        processes.read_cgroup,
        processes.read_interfaces,
        processes.read_kernel_arguments,
    ],
)
def test_odd_name_or_path_changes_no_result(
    read: Callable[[bytes], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for text in (b"\xe9", b"a\x1cb", b"\rSeccomp: x", b"RssShmem: 9", b"a\rAnonymous: 0\r", b"user@1/a.scope\r"):
        read(text)
