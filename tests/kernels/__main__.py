"""Runs a command in a guest with one of Debian's older kernels: `python -m tests.kernels --kernel 5.10 -- COMMAND`.

The command starts in this checkout, which is read-only there. `/tmp` is an ext4 disk, and variables whose names begin
with `WEFT_` are passed on.
"""

import argparse
import sys

from harness.guests.debian_kernels import SUITES
from tests.kernels.guest import USER, Guest, compile_bytecode


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.kernels", description=__doc__)
    parser.add_argument("--kernel", choices=SUITES, required=True)
    parser.add_argument("--root", action="store_true", help=f"run as root instead of user {USER}")
    parser.add_argument("--no-sysctl", action="store_true", help="set vm.unprivileged_userfaultfd to 0")
    parser.add_argument("--kvm", action="store_true", help="use KVM instead of emulating the CPU")
    parser.add_argument("--real-clock", action="store_true", help="use real time instead of counting instructions")
    parser.add_argument("--cpus", type=int, default=Guest.cpus)
    parser.add_argument("--memory-mib", type=int, default=Guest.memory_mib)
    parser.add_argument("--deadline-s", type=float, default=Guest.deadline_s, help="kill the guest after this time")
    parser.add_argument("command", nargs="+")
    options = parser.parse_args()
    guest = Guest(
        options.kernel,
        as_root=options.root,
        with_sysctl=not options.no_sysctl,
        kvm=options.kvm,
        real_clock=options.real_clock,
        cpus=options.cpus,
        memory_mib=options.memory_mib,
        deadline_s=options.deadline_s,
    )
    compile_bytecode()
    return guest.run(options.command)


if __name__ == "__main__":
    sys.exit(main())
