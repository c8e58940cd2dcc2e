"""The loop device of `weft run --swap`, on kernels with and without LOOP_CONFIGURE."""

import os
from pathlib import Path

import pytest

from weft.jobs.swap import swap_area

UNKNOWN_REQUEST = 0x4C7F


@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="this user cannot create loop devices")
@pytest.mark.parametrize("request_number", [swap_area._LOOP_CONFIGURE, UNKNOWN_REQUEST], ids=["new", "before 5.8"])
def test_loop_device_bypasses_the_page_cache(tmp_path, monkeypatch, request_number):
    monkeypatch.setattr(swap_area, "_LOOP_CONFIGURE", request_number)
    file = tmp_path / "swap"
    file.write_bytes(bytes([7]) * 65536)
    device = swap_area._attach(file)
    try:
        settings = Path("/sys/block", device.name)
        assert [(settings / name).read_text() for name in ("loop/dio", "queue/logical_block_size")] == ["1\n", "4096\n"]
        assert device.read_bytes() == file.read_bytes()
    finally:
        swap_area._detach(device)
