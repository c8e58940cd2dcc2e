"""Runs the cache's differential test over the kernel's NFS server, in a guest: `python -m tests.kernels.nfs`."""

import os
import sys

from tests.kernels.guest import Guest

_SCRIPT = """
mkdir -p /tmp/export /tmp/nfs /var/lib/nfs/v4recovery
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
mount -t nfsd nfsd /proc/fs/nfsd
exportfs -i -o rw,async,fsid=0,no_root_squash,no_subtree_check 127.0.0.1:/tmp/export
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --grace-time 10 --lease-time 10 2
/busybox mount -t nfs4 -o vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1 127.0.0.1:/ /tmp/nfs
grep nfs4 /proc/mounts
test -w /dev/fuse
SOURCE_FOLDER=/tmp/nfs SEED=$1 SEEDS=$2 PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -q --assert plain \\
  -p pytest_timeout -p anyio.pytest_plugin -p no:cacheprovider -k folder \\
  tests/process/datasets/test_dataset_differential.py
"""

if __name__ == "__main__":
    guest = Guest("6.1", as_root=True, memory_mib=2048, modules=("nfsd", "nfsv4"))
    sys.exit(guest.run(["sh", "-ec", _SCRIPT, "-", os.environ.get("SEED") or "0", os.environ.get("SEEDS") or "5"]))
