"""Runs Open MPI and MPICH under `weft run` over software RDMA in a guest, as an ordinary user (`make test-rdma`)."""

import subprocess
import sys
from pathlib import Path

from tests.hardware.rdma_guests import run_guests

SOURCE = Path("tests/process/programs/mpi_exchange.c")
# Only verbs may carry the messages. UCX and Open MPI do not select an emulated adapter by themselves.
SETTINGS = (
    "HOME=/tmp UCX_TLS=rc_verbs,ud_verbs,self UCX_UD_ETH_DGID_CHECK=n UCX_IB_GID_INDEX=1 MPIR_CVAR_NOLOCAL=1 "
    "OMPI_MCA_pml=ucx OMPI_MCA_pml_ucx_tls=any OMPI_MCA_pml_ucx_devices=any OMPI_MCA_btl=self OMPI_MCA_osc=pt2pt "
    "OMPI_MCA_plm=isolated OMPI_MCA_rmaps_base_oversubscribe=1"
)
AS_USER = "setpriv --reuid 65534 --regid 65534 --clear-groups"


def main():
    steps = ["hostname localhost", "chmod 666 /dev/infiniband/*", "mkdir -p /dev/shm", "chmod 1777 /tmp /dev/shm"]
    for library in ("openmpi", "mpich"):
        program = f".build/exchange-{library}"
        subprocess.run([f"mpicc.{library}", "-O1", SOURCE, "-o", program], check=True)
        run = f"{sys.executable} -m weft.cli run --local 400MiB --remote 0 --"
        job = f"{AS_USER} env {SETTINGS} {run} mpirun.{library} -n 2 {program} 4 12 /tmp/{library}.data"
        steps += [f"{job} | tee /tmp/out", "grep -qx '2 ranks, 0 wrong words' /tmp/out"]
    # Polling ranks starve each other on two emulated CPUs.
    return 0 if run_guests([" && ".join(steps)], cpus=1) else 1


if __name__ == "__main__":
    sys.exit(main())
