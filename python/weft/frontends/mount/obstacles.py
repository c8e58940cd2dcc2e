"""Why this process cannot mount, with the remedy that works where it runs."""

import os
import shutil
from typing import Final

from weft.runtime.container import in_container, in_pod
from weft.runtime.privileges import may_administer, may_setuid_programs_administer

_FUSE: Final = "/dev/fuse"


def find_mount_obstacle() -> str | None:
    """The first thing that `weft mount` lacks, with its remedy; None if there is none."""
    is_root = os.geteuid() == 0
    may_mount = may_administer() if is_root else may_setuid_programs_administer()
    if in_container() and not (may_mount and os.access(_FUSE, os.F_OK)):
        if in_pod():
            return "this pod has no permission to mount; run it as root with `securityContext.privileged: true`"
        # All flags at once, because each attempt takes a new container.
        return (
            f"FUSE mounts are not permitted; start the container with `{'' if is_root else '--user 0 '}--device "
            f"{_FUSE} --cap-add SYS_ADMIN`, and on a host with AppArmor also `--security-opt apparmor=unconfined`"
        )
    if not os.access(_FUSE, os.F_OK):
        return f"{_FUSE} is missing; as root, run `modprobe fuse`"
    if not os.access(_FUSE, os.R_OK | os.W_OK):
        return f"{_FUSE} is not accessible to this user; as root, run `chmod 666 {_FUSE}`, which is its usual mode"
    if is_root and not may_mount:
        return "this process has no permission to mount; give it CAP_SYS_ADMIN"
    if not is_root and shutil.which("fusermount3") is None:
        return "`fusermount3` is not installed; install the fuse3 package, or run as root"
    return None
