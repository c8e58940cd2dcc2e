"""What `weft doctor` reports about devices, on simulated file systems."""

from pathlib import Path

from weft.cli.doctor.devices import check_gpu, check_kvm, check_rdma
from weft.model.errors import NotSupported


def write(root: Path, name: str, text: str) -> None:
    path = root / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def works(_: object) -> None:
    """Accept any call, as a driver or a compiler that works."""


def fails(_: object) -> None:
    raise NotSupported("install it")


def test_machine_without_rdma_uses_tcp(tmp_path: Path) -> None:
    finding = check_rdma(tmp_path)

    assert finding.state == "missing"
    assert not finding.blocks
    assert "TCP" in finding.meaning


def test_active_rdma_port_is_ok(tmp_path: Path) -> None:
    write(tmp_path, "sys/class/infiniband/mlx5_0/ports/1/state", "4: ACTIVE\n")

    finding = check_rdma(tmp_path)

    assert (finding.state, finding.found) == ("ok", "mlx5_0 (ACTIVE)")


def test_rdma_port_that_is_down_is_limited(tmp_path: Path) -> None:
    write(tmp_path, "sys/class/infiniband/mlx5_0/ports/1/state", "1: DOWN\n")

    finding = check_rdma(tmp_path)

    assert finding.state == "limited"
    assert "ibv_devinfo" in finding.remedy


def test_machine_without_kvm(tmp_path: Path) -> None:
    assert check_kvm(tmp_path).state == "missing"


def test_regular_file_is_not_kvm(tmp_path: Path) -> None:
    write(tmp_path, "dev/kvm", "")

    assert check_kvm(tmp_path).state == "limited"


def test_gpu_is_named_by_model(tmp_path: Path) -> None:
    write(tmp_path, "proc/driver/nvidia/gpus/0000:00:05.0/information", "Model: \t\t NVIDIA H200\nIRQ: 12\n")
    assert check_gpu(tmp_path).state == "limited"

    # In a container, the only GPU may have another number than 0.
    write(tmp_path, "dev/nvidia3", "")
    finding = check_gpu(tmp_path, works, works)
    assert (finding.state, finding.found) == ("ok", "NVIDIA H200")
    assert "registered, sent and received" in finding.meaning


def test_gpu_without_driver_or_kernel_is_limited(tmp_path: Path) -> None:
    write(tmp_path, "proc/driver/nvidia/gpus/0000:00:05.0/information", "Model: \t\t NVIDIA H200\n")
    write(tmp_path, "dev/nvidia0", "")

    finding = check_gpu(tmp_path, fails, works)
    assert (finding.state, finding.meaning) == ("limited", "install it")

    finding = check_gpu(tmp_path, works, fails)
    assert finding.state == "limited"
    assert "CUDA 12.1 (install it)" in finding.remedy
    assert "one by one" in finding.meaning


def test_machine_without_gpu(tmp_path: Path) -> None:
    finding = check_gpu(tmp_path, fails, fails)
    assert finding.state == "missing"
    assert "host memory" in finding.meaning
