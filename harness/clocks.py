"""Sets the wall clock of one running process, as NTP sets a machine's. It needs root and x86-64.

Go ignores `LD_PRELOAD`, and time namespaces shift only the monotonic clocks. So this redirects `clock_gettime` in the
process's own copy of the vDSO, which both Go and the C library call.
"""

import ctypes
import os
import platform
import struct
from pathlib import Path

from harness.unavailable import Unavailable

_CODE_BYTES = 32
"""The new function is in the padding at the end of the vDSO."""


def shift_clock(pid: int, seconds: int) -> None:
    """Make the wall clock of a process so much ahead of the machine's. Raises `Unavailable`."""
    if platform.machine() != "x86_64":
        raise Unavailable("clocks can be shifted only on x86-64")
    function = ctypes.cast(ctypes.CDLL("linux-vdso.so.1")["__vdso_clock_gettime"], ctypes.c_void_p).value
    assert function is not None
    vdso = _find_vdso(pid)
    entry, code = vdso.start + function - _find_vdso(os.getpid()).start, vdso.stop - _CODE_BYTES
    instructions = (
        b"\xb8\xe4\x00\x00\x00\x0f\x05",  # mov eax, SYS_clock_gettime; syscall
        b"\x85\xff\x75\x07",  # unless the clock is CLOCK_REALTIME, skip the next
        b"\x48\x81\x06" + struct.pack("<i", seconds),  # add qword [rsi], seconds
        b"\xc3",  # ret
    )
    with Path(f"/proc/{pid}/mem").open("r+b", buffering=0) as memory:
        os.pwrite(memory.fileno(), b"".join(instructions), code)
        os.pwrite(memory.fileno(), b"\xe9" + struct.pack("<i", code - (entry + 5)), entry)  # jmp code


def _find_vdso(pid: int) -> range:
    (line,) = (one for one in Path(f"/proc/{pid}/maps").read_text().splitlines() if one.endswith("[vdso]"))
    start, end = line.split()[0].split("-")
    return range(int(start, 16), int(end, 16))
