"""Checks the ports that nodes use, and the congestion control of TCP."""

import os
import socket
from pathlib import Path

from weft.cli.doctor.finding import Finding, limited, missing, ok
from weft.cli.doctor.machine import read_text


def check_ports(port_first: int, port_last: int) -> Finding:
    """Check whether the nodes' ports are free, by binding each one briefly."""
    name = f"ports {port_first}-{port_last}"
    taken = [port for port in range(port_first, port_last + 1) if not is_free(port, "127.0.0.1")]
    count = port_last - port_first + 1
    if len(taken) == count:
        return missing(
            name,
            "all in use",
            meaning="a node has no port to listen on",
            remedy=(
                "stop the programs that use them (see `ss -ltnp`), or pass --port-first and --port-last to `weft node`"
            ),
            needed=True,
        )
    if taken:
        shown = ", ".join(map(str, taken[:8])) + (", …" if len(taken) > 8 else "")
        return ok(name, f"{count - len(taken)} of {count} free (in use: {shown}); a node uses the first free port")
    return ok(name, f"all {count} free")


def is_free(port: int, host: str = "") -> bool:
    """Whether no process listens on a port. Binds it like a server would: a port in TIME_WAIT counts as free."""
    with socket.socket() as tried:
        tried.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            tried.bind((host, port))
        except OSError:
            return False
    return True


def check_congestion(root: Path) -> Finding:
    """Check the congestion control of new connections, and whether Weft may choose cubic instead of another
    default.
    """
    settings = root / "proc/sys/net/ipv4"
    current = read_text(settings / "tcp_congestion_control")
    available = read_text(settings / "tcp_available_congestion_control").split()
    allowed = read_text(settings / "tcp_allowed_congestion_control").split()
    name = "congestion control"
    if not current:
        return limited(
            name,
            "not readable",
            meaning="Weft uses the kernel's default and limits its send buffers",
            remedy="nothing to do inside a sandbox without /proc/sys; elsewhere find out why /proc/sys/net is missing",
        )
    found = f"{current} by default; available: {', '.join(available)}; allowed: {', '.join(allowed)}"
    if current == "cubic":
        return ok(name, found)
    privileged = os.geteuid() == 0
    if "cubic" in allowed or ("cubic" in available and privileged):
        return ok(name, f"{found}; Weft chooses cubic for its own connections")
    if "cubic" in available:
        return limited(
            name,
            found,
            meaning=f"cubic is available but not allowed, and {current} can halve bulk transfer throughput",
            remedy='as root: sysctl -w net.ipv4.tcp_allowed_congestion_control="' + " ".join([*allowed, "cubic"]) + '"',
        )
    return limited(
        name,
        found,
        meaning=f"cubic is not in this kernel, and {current} can halve bulk transfer throughput",
        remedy="load it as root: modprobe tcp_cubic",
    )
