"""The cluster secret and the bearer tokens, and the data directory that keeps the secret."""

import contextlib
import errno
import fcntl
import os
import re
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from weft.config.closed_directory import closed_directory
from weft.config.keyring_file import SECRET_FILE, read_keyring, update_keyring
from weft.config.reading import clean, path_of, text_of
from weft.config.secret_files import read_text
from weft.config.unmounted_disk import check_disk
from weft.model.errors import Misconfigured
from weft.model.grant import http_token
from weft.model.keyring import Keyring
from weft.model.remedy import with_remedy
from weft.runtime.files import replacing, sync_directory
from weft.runtime.secret_socket import fetch_secret

SECRET_FILE_BYTES: Final = 32
_NO_HARD_LINKS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK, errno.EXDEV})
"""What file systems without hard links answer, such as exFAT, and shared folders of virtual machines."""
_ASSIGNMENT: Final = re.compile(r"^(export\s+)?(WEFT_TOKENS|LLORCH_API_TOKEN)=")
SECRET_SOCKET: Final = "WEFT_SECRET_SOCKET"  # noqa: S105 - the name of a variable
"""Set by `weft job`, because Slurm sends a step's variables over the network unencrypted."""
NO_DATA_DIRECTORY: Final = Path("/proc/self/fdinfo")
"""The data directory of a process without files. It exists, is read-only even for root, and needs no cleanup."""
CREDENTIAL_LENGTH_MIN: Final = 16
"""Anyone who can connect can test guesses of the secret offline. So many random characters have about 100 bits."""
TOKEN_LENGTH_MIN: Final = 32
"""The shortest token that other machines may use. 32 random bytes have 43 letters in base64 and 64 in hex."""


def data_directory(env: Mapping[str, str]) -> Path:
    """The directory for this user's persistent files. Raises `Misconfigured` if the user has no home directory."""
    try:
        if (chosen := path_of(env, "WEFT_DATA_DIR")) is not None:
            return chosen
        if (base := path_of(env, "XDG_DATA_HOME")) is not None:
            return base / "weft"
        return Path.home() / ".local" / "share" / "weft"
    except RuntimeError as error:
        raise Misconfigured(
            "this user has no home directory; set WEFT_DATA_DIR to a directory for Weft's files",
            variable="WEFT_DATA_DIR",
        ) from error


def joined_directory(env: Mapping[str, str]) -> Path:
    """The directory that says which cluster this machine belongs to, for a process that only reads it.

    Under `sudo` that is the directory of the user who typed it, unless root has one.
    """
    directory = data_directory(env)
    chosen = {"WEFT_DATA_DIR", "XDG_DATA_HOME"} & env.keys()
    if os.geteuid() == 0 and "SUDO_USER" in env and not chosen and not (directory / SECRET_FILE).exists():
        with contextlib.suppress(RuntimeError):
            return Path(f"~{env['SUDO_USER']}").expanduser() / ".local" / "share" / "weft"
    return directory


def make_directory(directory: Path) -> Path:
    """Create the data directory if it is missing. Raises `Misconfigured`, also if its disk is not mounted yet."""
    check_disk(directory)
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Misconfigured(
            f"cannot create {directory}: {error.strerror}; set WEFT_DATA_DIR to a writable directory",
            variable="WEFT_DATA_DIR",
        ) from error
    return directory


def is_secret_given(env: Mapping[str, str]) -> bool:
    """Whether a variable gives the cluster's secret, so that none is kept in the data directory."""
    return "WEFT_SECRET" in env or path_of(env, "WEFT_SECRET_FILE") is not None or bool(text_of(env, SECRET_SOCKET))


def is_secret_quoted(env: Mapping[str, str]) -> bool:
    """Whether the value of WEFT_SECRET begins and ends with quotes, which count as part of it."""
    return text_of(env, "WEFT_SECRET", with_quotes=True) != text_of(env, "WEFT_SECRET")


def keyring_directory(env: Mapping[str, str]) -> Path | None:
    """Where this process finds the secret's files; None for a user without a home."""
    with contextlib.suppress(Misconfigured):
        return joined_directory(env)
    return None


def find_secret(env: Mapping[str, str], directory: Path | None = None) -> bytes | None:
    """The cluster's current secret, or None."""
    keyring = find_keyring(env, directory)
    return None if keyring is None else keyring.current


def find_keyring(env: Mapping[str, str], directory: Path | None = None) -> Keyring | None:
    """The keyring of the secret in the variables, else of the one in the data directory, else None."""
    directory = directory or keyring_directory(env)
    if is_secret_given(env):
        return read_keyring(directory, _given_secret(env))
    if directory is None:
        return None
    path = directory / SECRET_FILE
    try:
        return read_keyring(directory, _read_secret(path, "WEFT_DATA_DIR")) if path.exists() else None
    except PermissionError as error:
        raise closed_directory(directory, error) from error


def adopt_secret(env: Mapping[str, str], directory: Path, secret: bytes) -> bool:
    """Catch up with a rotation that this machine has missed. Returns False if that is not its cluster's new secret."""
    keyring = find_keyring(env, directory)
    if keyring is None or not keyring.can_skip_to(secret):
        return False
    update_keyring(make_directory(directory), keyring.current, lambda stored: stored.skipped_to(secret))
    return True


def require_secret(env: Mapping[str, str]) -> bytes:
    """The cluster's secret. Raises `Misconfigured` if this process has none."""
    if (secret := find_secret(env)) is None:
        raise Misconfigured(
            f"the cluster's secret is neither in WEFT_SECRET nor in {data_directory(env) / SECRET_FILE}; `weft join` "
            "on the coordinator's machine shows where it is",
            variable="WEFT_SECRET",
        )
    return secret


def _given_secret(env: Mapping[str, str]) -> bytes:
    text = text_of(env, "WEFT_SECRET", with_quotes=True)
    if "WEFT_SECRET" in env and not text:
        raise Misconfigured("WEFT_SECRET is empty; set it to the cluster's secret, or unset it", variable="WEFT_SECRET")
    if (path := path_of(env, "WEFT_SECRET_FILE")) is None:
        return text.encode() or _secret_of_job(text_of(env, SECRET_SOCKET))
    in_file = _read_secret(path, "WEFT_SECRET_FILE")
    if text and text.encode() != in_file:
        raise Misconfigured(
            "WEFT_SECRET and WEFT_SECRET_FILE give different secrets; unset one of them", variable="WEFT_SECRET_FILE"
        )
    return in_file


def _secret_of_job(socket_name: str) -> bytes:
    try:
        return fetch_secret(socket_name)
    except OSError as error:
        raise Misconfigured(
            f"cannot get the secret of `weft job` from this node's lender ({error.strerror or error}); outside the "
            "job's nodes, user or network namespace, pass on WEFT_SECRET=$(weft secret show) from the job script",
            variable=SECRET_SOCKET,
        ) from error


def _read_secret(path: Path, variable: str) -> bytes:
    text = read_text(path, variable, is_private=True, with_quotes=True)
    if not text:
        raise Misconfigured(
            f"{path} is empty; copy the file from another machine of the cluster or from a backup, because a new "
            "secret cannot access the cluster's memory or log",
            variable=variable,
        )
    return text.encode()


def create_secret(directory: Path) -> bytes:
    """Make a secret and store it in the directory.

    Two processes may do this at the same time. Each writes a complete file under another name, and only one of them
    gets the right name, so both return the same secret.
    """
    path = make_directory(directory) / SECRET_FILE
    try:
        _create_secret(path)
    except OSError as error:
        raise Misconfigured(
            with_remedy(f"cannot store the cluster's secret in {directory}: {error.strerror}", error.errno, ends=True),
            variable="WEFT_DATA_DIR",
        ) from error
    return _read_secret(path, "WEFT_DATA_DIR")


def _create_secret(path: Path) -> None:
    with replacing(path, rename=_rename_new) as file:
        file.write(f"{secrets.token_hex(SECRET_FILE_BYTES)}\n".encode())
    sync_directory(path.parent)


def _rename_new(draft: Path, path: Path) -> None:
    """Give a file its name, unless another file has it."""
    try:
        path.hardlink_to(draft)
    except FileExistsError:
        return
    except OSError as error:
        if error.errno not in _NO_HARD_LINKS:
            raise
        folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            # Others hold this lock for as long as a rename takes.
            fcntl.flock(folder, fcntl.LOCK_EX)
            if not path.exists():
                draft.rename(path)
        finally:
            os.close(folder)


def client_token(env: Mapping[str, str]) -> str | None:
    """The bearer token for clients: the first configured one, else one derived from the secret, else None."""
    token_file = token_file_of(env)
    tokens = read_tokens(env) or (read_token_file(token_file) if token_file is not None else ())
    if tokens:
        return tokens[0]
    secret = find_secret(env)
    return http_token(secret) if secret is not None else None


def read_tokens(env: Mapping[str, str]) -> tuple[str, ...]:
    """The bearer tokens in the environment, those of WEFT_TOKENS first."""
    return tuple(
        token
        for variable in ("WEFT_TOKENS", "LLORCH_API_TOKEN")
        for token in split_tokens(_unquoted_list(text_of(env, variable, with_quotes=True)), variable)
    )


def read_token_file(path: Path) -> tuple[str, ...]:
    """Read bearer tokens from a file, separated by commas or newlines. Raises `Misconfigured` if there are none.

    It may be an environment file: lines that begin with # are comments, and the variable's name may precede a token.
    """
    text = read_text(path, "LLORCH_API_TOKEN_FILE", is_private=False, with_quotes=True)
    # A token that was commented out must not stay valid with a # in front.
    lines = [_ASSIGNMENT.sub("", line.strip()) for line in text.splitlines() if not line.lstrip().startswith("#")]
    tokens = tuple(token for line in lines for token in split_tokens(_unquoted_list(line), "LLORCH_API_TOKEN_FILE"))
    if not tokens:
        raise Misconfigured(f"LLORCH_API_TOKEN_FILE: {path} holds no token", variable="LLORCH_API_TOKEN_FILE")
    return tokens


def _unquoted_list(text: str) -> str:
    """Remove quotes around a whole list, as in `"a,b"`. Those of `"a","b"` belong to its items."""
    inner = clean(text)
    return text if text[:1] and text[0] in inner and inner != text else inner


def split_tokens(text: str, variable: str) -> tuple[str, ...]:
    """Split a comma-separated list of tokens. Error messages name the variable and never a token."""
    tokens = tuple(token for token in map(clean, text.split(",")) if token)
    for token in tokens:
        if not token.isascii() or not token.isprintable() or " " in token:
            raise Misconfigured(f"{variable} holds a token with spaces or unprintable characters", variable=variable)
    return tokens


def token_file_of(env: Mapping[str, str]) -> Path | None:
    """The file with more bearer tokens, if there is one."""
    return path_of(env, "LLORCH_API_TOKEN_FILE")


def check_token_length(tokens: Sequence[str]) -> None:
    """Refuse tokens that others could guess. Raises `Misconfigured`."""
    if any(len(token) < TOKEN_LENGTH_MIN for token in tokens):
        raise Misconfigured(
            f"LLORCH_API_TOKEN or its file holds a token of fewer than {TOKEN_LENGTH_MIN} characters, which can be "
            "guessed; generate one with `openssl rand -hex 32`",
            variable="LLORCH_API_TOKEN",
        )
