"""What `weft doctor` reports about the kernel's pages."""

from weft.cli.doctor.machine import check_page_size


def test_larger_pages_block_regions() -> None:
    finding = check_page_size(16384)

    assert finding.blocks
    assert "kernel8.img" in finding.remedy
