"""Checks optional devices: RDMA adapters, a network plugin, hardware virtualization, GPUs."""

import fcntl
import os
from collections.abc import Callable, Mapping
from pathlib import Path

from weft.cli.doctor.finding import Finding, limited, missing, ok
from weft.cli.doctor.machine import read_text
from weft.config.reading import text_of
from weft.dataplane.endpoint import Endpoint
from weft.dataplane.gpu import GpuUnpack
from weft.dataplane.gpu_memory import check_gpu as open_gpu
from weft.model.errors import WeftError
from weft.runtime.container import in_container

# KVM_GET_API_VERSION, linux/kvm.h: _IO(0xAE, 0x00). Every kernel since 2.6.22 answers 12.
_KVM_GET_API_VERSION = 0xAE00
_KVM_API_VERSION = 12


def check_rdma(root: Path) -> Finding:
    """The RDMA adapters known to the kernel, with the state of their ports."""
    devices = root / "sys/class/infiniband"
    names = sorted(entry.name for entry in devices.iterdir()) if devices.is_dir() else []
    if not names:
        return missing(
            "RDMA devices",
            "none in /sys/class/infiniband",
            meaning="transfers use TCP, which works on every network",
            remedy="nothing to do; with an InfiniBand or RoCE adapter, load its driver and install rdma-core",
        )
    described = ", ".join(f"{name} ({_port_states(devices / name)})" for name in names)
    if not any("ACTIVE" in _port_states(devices / name) for name in names):
        return limited(
            "RDMA devices",
            described,
            meaning="an adapter is present but has no active port, so transfers use TCP",
            remedy="check the cable and the link: `ibv_devinfo` shows why a port is down",
        )
    return ok("RDMA devices", described)


def _port_states(device: Path) -> str:
    # A port's state file reads like "4: ACTIVE".
    states = [read_text(port / "state").partition(":")[2].strip() for port in sorted((device / "ports").glob("*"))]
    return ", ".join(state for state in states if state) or "no ports"


def check_net_plugin(env: Mapping[str, str]) -> Finding:
    """Load the network plugin as a program would, if the transport `tcpx` is selected."""
    if text_of(env, "WEFT_TRANSPORT") != "tcpx":
        return missing(
            "network plugin",
            "none, because WEFT_TRANSPORT is not tcpx",
            meaning="transfers use the other transports",
            remedy="nothing to do; with GPUDirect-TCPX, EFA or Slingshot, set WEFT_TRANSPORT=tcpx and WEFT_NET_PLUGIN",
        )
    try:
        with Endpoint.caller(secret=os.urandom(32), name="doctor", cluster_id=bytes(16), transport="tcpx") as endpoint:
            status = endpoint.status()
        plugin, trouble = status.plugin, str(status.plugin_trouble)
    except WeftError as error:
        plugin, trouble = None, str(error)
    if plugin is None:
        return limited("network plugin", "none is usable", meaning="transfers use TCP", remedy=trouble)
    if text_of(env, "WEFT_NET_PLUGIN"):
        return ok("network plugin", plugin, meaning="large transfers use it, without encryption")
    return ok("network plugin", plugin, meaning="an encrypted cluster uses it only if WEFT_NET_PLUGIN names it")


def check_kvm(root: Path) -> Finding:
    """Check whether /dev/kvm exists and answers."""
    device = root / "dev/kvm"
    if not device.exists():
        flag = "start the container with `--device /dev/kvm`; if its host has none, " if in_container() else ""
        return missing(
            "KVM",
            "no /dev/kvm",
            meaning="VMs on this node use emulation; everything else works",
            remedy=f"{flag}enable virtualization in the firmware, or nested virtualization if this machine is a VM",
        )
    try:
        descriptor = os.open(device, os.O_RDWR | os.O_CLOEXEC)
    except OSError as error:
        return limited(
            "KVM",
            f"cannot open /dev/kvm: {error.strerror}",
            meaning="VMs on this node use emulation; everything else works",
            remedy="add this user to the group that owns /dev/kvm (usually kvm) and log in again",
        )
    try:
        version = fcntl.ioctl(descriptor, _KVM_GET_API_VERSION)
    except OSError as error:
        return limited(
            "KVM",
            f"/dev/kvm does not respond: {error.strerror}",
            meaning="VMs on this node use emulation; everything else works",
            remedy="load the module for this CPU: kvm_intel or kvm_amd",
        )
    finally:
        os.close(descriptor)
    if version != _KVM_API_VERSION:
        return limited(
            "KVM",
            f"API version {version}, but {_KVM_API_VERSION} is required",
            meaning="VMs on this node use emulation; everything else works",
            remedy="use Linux 2.6.22 or newer",
        )
    return ok("KVM", "/dev/kvm is usable")


def check_gpu(
    root: Path,
    open_gpu: Callable[[int], object] = open_gpu,
    load_kernel: Callable[[int], object] = GpuUnpack,
) -> Finding:
    """Check whether transfers can use the memory of this machine's NVIDIA GPUs."""
    cards = sorted((root / "proc/driver/nvidia/gpus").glob("*/information"))
    if not cards:
        return missing(
            "GPU",
            "none in /proc/driver/nvidia",
            meaning="transfers use host memory; with an NVIDIA GPU, also GPU memory",
            remedy="nothing to do; with an NVIDIA GPU, install its driver",
        )
    models = ", ".join(_model(card) for card in cards)
    if not any((root / "dev").glob("nvidia[0-9]*")):
        return limited(
            "GPU",
            f"{models}, but no /dev/nvidia0",
            meaning="programs cannot open the GPU, so its memory cannot be sent or received",
            remedy="run `nvidia-modprobe`, or pass the devices to the container",
        )
    try:
        open_gpu(0)
    except WeftError as error:
        return limited(
            "GPU",
            models,
            meaning=str(error),
            remedy="in a container, also set NVIDIA_DRIVER_CAPABILITIES=compute,utility",
        )
    try:
        load_kernel(0)
    except WeftError as error:
        return limited(
            "GPU",
            f"{models}, but no gather kernel for small parts",
            meaning="its memory can be registered, sent and received; small parts of a vector are copied one by one",
            remedy=f"the kernel needs compute capability 7.0 and a driver for CUDA 12.1 ({error})",
        )
    return ok("GPU", models, meaning="its memory can be registered, sent and received like host memory")


def _model(card: Path) -> str:
    for line in read_text(card).splitlines():
        key, _, value = line.partition(":")
        if key.strip() == "Model":
            return value.strip()
    return card.parent.name
