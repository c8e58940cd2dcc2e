"""Disables the single-copy transfers of MPI libraries: CMA (`process_vm_readv`), KNEM and XPMEM.

With these, the kernel accesses the memory of another process on the same node. Without the privilege to handle kernel
faults, that fails on an evicted page, and the libraries do not fall back. With these variables, they copy through
shared memory instead.
"""

from collections.abc import Mapping
from typing import Final

from weft import config

_MECHANISMS: Final = ("cma", "knem", "xpmem")
_SWITCHES: Final = {
    "OMPI_MCA_btl_vader_single_copy_mechanism": "none",  # Open MPI 4
    # UCX 1.13 otherwise warns on standard output about denied transports that are not installed.
    "UCX_WARN_INVALID_CONFIG": "n",
    # Without CMA, UCX would use TCP within a node. MPICH 4.0 can then hang in MPI_Finalize.
    "UCX_TCP_PUT_ENABLE": "n",
    "UCX_WARN_UNUSED_ENV_VARS": "n",
    "MPIR_CVAR_CH4_CMA_ENABLE": "0",  # MPICH
    "MPIR_CVAR_CH4_XPMEM_ENABLE": "0",
    "MPICH_SMP_SINGLE_COPY_MODE": "NONE",  # Cray MPICH
    "MV2_SMP_USE_CMA": "0",  # MVAPICH 2
    "MVP_SMP_USE_CMA": "0",  # MVAPICH 3
    "FI_SHM_DISABLE_CMA": "1",  # libfabric, which uses XPMEM only on request
    "PSM2_KASSIST_MODE": "none",  # Omni-Path
    "PSM3_KASSIST_MODE": "none",
}
_COMPONENTS: Final = "OMPI_MCA_smsc"
"""The single-copy components of Open MPI 5."""
_TRANSPORTS: Final = "UCX_TLS"
_SHARED_MEMORY_ALIASES: Final = ("sm", "shm", "mm")
"""`ucp_tl_aliases` in UCX's `ucp_context.c`: each stands for `_TWO_COPY` and for some of `_MECHANISMS`."""
_TWO_COPY: Final = ("posix", "sysv")


def single_copy_overrides(env: Mapping[str, str]) -> dict[str, str]:
    """The variables to add to a program's environment `env`.

    A user's list of transports is kept, apart from the single-copy ones. A user's switch is kept as it is, and so is a
    list that has nothing else: those are explicit requests.
    """
    overrides = {name: value for name, value in _SWITCHES.items() if not config.text_of(env, name)}
    for name in (_COMPONENTS, _TRANSPORTS):
        given = config.text_of(env, name)
        if (names := _without_single_copy(given)) and names != given:
            overrides[name] = names
    return overrides


def _without_single_copy(selection: str) -> str:
    """Rewrite a comma-separated allow list, or a deny list, which begins with `^`. Empty if nothing stays allowed."""
    names = [name for name in selection.removeprefix("^").split(",") if name]
    if selection.startswith("^"):
        return "^" + ",".join(dict.fromkeys([*names, *_MECHANISMS]))
    if not names or "all" in names:
        return "^" + ",".join(_MECHANISMS)
    allowed: list[str] = []
    for name in names:
        # In UCX, a leading backslash disables aliases, and a suffix such as `:aux` restricts the use.
        transport, colon, use = name.partition(":")
        if transport in _SHARED_MEMORY_ALIASES:
            allowed += [one + colon + use for one in _TWO_COPY]
        elif transport.removeprefix("\\") not in _MECHANISMS:
            allowed.append(name)
    return ",".join(dict.fromkeys(allowed))
