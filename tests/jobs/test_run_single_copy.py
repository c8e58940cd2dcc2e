"""The variables with which `weft run` disables the single-copy transfers of MPI libraries."""

import pytest

from weft.jobs.single_copy import single_copy_overrides


def test_every_library_is_switched_off_by_default() -> None:
    assert single_copy_overrides({"PATH": "/bin"}) == {
        "OMPI_MCA_btl_vader_single_copy_mechanism": "none",
        "OMPI_MCA_smsc": "^cma,knem,xpmem",
        "UCX_TLS": "^cma,knem,xpmem",
        "UCX_WARN_INVALID_CONFIG": "n",
        "UCX_TCP_PUT_ENABLE": "n",
        "UCX_WARN_UNUSED_ENV_VARS": "n",
        "MPIR_CVAR_CH4_CMA_ENABLE": "0",
        "MPIR_CVAR_CH4_XPMEM_ENABLE": "0",
        "MPICH_SMP_SINGLE_COPY_MODE": "NONE",
        "MV2_SMP_USE_CMA": "0",
        "MVP_SMP_USE_CMA": "0",
        "FI_SHM_DISABLE_CMA": "1",
        "PSM2_KASSIST_MODE": "none",
        "PSM3_KASSIST_MODE": "none",
    }


@pytest.mark.parametrize(
    ("given", "used"),
    [
        ("", "^cma,knem,xpmem"),
        ("all", "^cma,knem,xpmem"),
        ("^tcp,knem", "^tcp,knem,cma,xpmem"),
        ("tcp,cma,self", "tcp,self"),
        ("rc,sm,self", "rc,posix,sysv,self"),
        ("shm,mm,posix", "posix,sysv"),
        ("\\xpmem,knem:aux,\\rc_verbs,mm:aux", "\\rc_verbs,posix:aux,sysv:aux"),
    ],
)
def test_transports_of_the_user_are_kept_without_single_copy(given: str, used: str) -> None:
    assert single_copy_overrides({"UCX_TLS": given})["UCX_TLS"] == used


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("OMPI_MCA_btl_vader_single_copy_mechanism", "knem"),
        ("OMPI_MCA_smsc", "xpmem"),
        ("FI_SHM_DISABLE_CMA", "0"),
        ("UCX_TLS", "cma"),
        ("UCX_TLS", "tcp,self"),
    ],
)
def test_explicit_choice_is_not_overridden(name: str, given: str) -> None:
    assert name not in single_copy_overrides({name: given})


def test_nested_run_changes_nothing() -> None:
    assert single_copy_overrides(single_copy_overrides({"UCX_TLS": "sm,tcp"})) == {}
