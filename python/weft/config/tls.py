"""The TLS settings: three files, named by three variables. Either all of them are set or none.

    WEFT_TLS_CA      the certificate of the cluster's authority, the same on every machine
    WEFT_TLS_CERT    this machine's certificate, signed by it
    WEFT_TLS_KEY     the key of that certificate; only its owner may be able to read the file

They are read once, when a process starts. `weft tls init` and `weft tls issue` make them; see
docs/reference/security.md.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from weft.config.reading import path_of
from weft.config.secret_files import read_file
from weft.model.errors import Misconfigured

VARIABLES: Final = ("WEFT_TLS_CA", "WEFT_TLS_CERT", "WEFT_TLS_KEY")


class TlsSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of the three files, in PEM. The data plane checks whether they belong together."""

    authority: bytes
    certificate: bytes
    key: bytes

    def __repr__(self) -> str:
        return "TlsSettings(...)"


def is_tls_set(env: Mapping[str, str]) -> bool:
    """Whether any of the variables is set, so that TLS is intended."""
    return any(path_of(env, variable) for variable in VARIABLES)


def read_tls(env: Mapping[str, str]) -> TlsSettings | None:
    """Read the files, or return None if no variable is set. Raises `Misconfigured`, naming the wrong variable."""
    if not is_tls_set(env):
        return None
    for variable in VARIABLES:
        if path_of(env, variable) is None:
            raise Misconfigured(
                f"{variable} is not set, and TLS needs {', '.join(VARIABLES[:-1])} and {VARIABLES[-1]}; set it, or "
                "unset the others",
                variable=variable,
            )
    authority, certificate, key = (_read(env, variable) for variable in VARIABLES)
    return TlsSettings(authority=authority, certificate=certificate, key=key)


def _read(env: Mapping[str, str], variable: str) -> bytes:
    path = path_of(env, variable)
    assert path is not None, "all variables are set"
    return read_file(path, variable, is_private=variable == "WEFT_TLS_KEY")
