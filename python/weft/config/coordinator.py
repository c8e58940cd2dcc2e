"""The coordinator's settings: addresses, directories, the secret and tokens.

    COORDINATOR_HOST, COORDINATOR_PORT   where the coordinator listens, and where clients look for it
    ORCHD_ADDR                           the same as host:port, with the node API's name
    WEFT_JOURNAL                         where the log is: sqlite, memory, nats://host:4222, postgres://host/database
    WEFT_ADVERTISE                       the URL at which other coordinators and clients reach this one
    WEFT_TERM_LEASE_MS                   how long a writer may be silent before another coordinator takes its place
    WEFT_DATA_DIR                        the directory for persistent files
    WEFT_SECRET                          the cluster secret; otherwise the file `secret` in the data directory
    WEFT_TOKENS, LLORCH_API_TOKEN        bearer tokens accepted over HTTP, separated by commas
    LLORCH_API_TOKEN_FILE                a file with more tokens, read again when it changes and on SIGHUP

`read_profile` reads the variables of the cloud profile. The coordinator also reads the variables in `committee.py`,
`availability.py` and `layers.py`. docs/reference/variables.md lists every variable with its default.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from weft.config.addresses import is_loopback, parse_port, parse_web_address, split_address
from weft.config.credentials import (
    check_token_length,
    create_secret,
    data_directory,
    find_keyring,
    is_secret_given,
    make_directory,
    read_token_file,
    read_tokens,
    token_file_of,
)
from weft.config.reading import clean, parse_path, path_of, port_text_of, text_of
from weft.config.values import choice_of, count_of, is_set
from weft.model.constants import COORDINATOR_HOST, COORDINATOR_PORT
from weft.model.errors import Misconfigured
from weft.model.grant import http_token
from weft.model.journal_address import JournalLocation, parse_journal
from weft.model.keyring import Keyring

CLUSTER_NAME: Final = "weft"
STRATEGIES: Final = ("round-robin", "least-loaded", "random")
ADMISSION_CAPACITY: Final = 8
"""Jobs that may wait for a slot (`coordinator/scheduling/waiting_jobs.py`). The node API defines this default."""
ADMISSION_POLICIES: Final = ("reject", "drop-lru")
RUNTIME_DIR: Final = ".runtime/engines"
WATCH_INTERVAL_MS: Final = 1_000
HEARTBEAT_S: Final = 10
_UNUSED_REASON: Final = "the coordinator calls no pool manager: nodes register and send heartbeats"
_UNUSED: Final = ("ORCHD_POOLS_CONFIG", "POOL_MANAGERD_URL")


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the home profile (one machine) or the cloud profile (a registry of nodes).

    In the home profile, the coordinator looks for handoff files in `runtime_dir`. `beat_skew_ms` is how far the clock
    in a heartbeat may be off; 0 means that it is not checked.

    None means that the operator has not set a value. The default is then beside the rule that uses it.
    """

    cloud: bool = False
    cluster_name: str = CLUSTER_NAME
    node_timeout_ms: int | None = None
    heartbeat_s: int | None = None
    stale_check_ms: int | None = None
    node_purge_ms: int | None = None
    placement_strategy: str = STRATEGIES[0]
    admission_capacity: int = ADMISSION_CAPACITY
    admission_policy: str = ADMISSION_POLICIES[0]
    runtime_dir: Path = Path(RUNTIME_DIR)
    watch_interval_ms: int = WATCH_INTERVAL_MS
    loopback_exempt: bool = False
    beat_skew_ms: int = 0
    migrates: bool = True


class CoordinatorSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a coordinator.

    `tokens` come from the environment and the secret. Those in `token_file` are added, and may change while the
    coordinator runs. It `trusts_own_user` and root without a token if only this machine can reach it, and no token is
    configured. `term_lease_ms` is None if it is not set.

    `is_secret_kept` means that the secret is in a file in the data directory, and not in WEFT_SECRET. If the directory
    is lost, the secret is lost too.
    """

    host: str
    port: int
    data_dir: Path
    journal: JournalLocation
    advertise: str | None
    term_lease_ms: int | None
    keyring: Keyring
    tokens: tuple[str, ...]
    token_file: Path | None
    profile: Profile
    trusts_own_user: bool = False
    is_secret_kept: bool = False
    journal_wait_s: int = 0
    is_journal_given: bool = False

    @property
    def secret(self) -> bytes:
        """The secret that was current at the start."""
        return self.keyring.current


def read_coordinator_settings(
    env: Mapping[str, str],
    *,
    host: str | None = None,
    port: int | None = None,
    data_dir: str | None = None,
    journal: str | None = None,
    advertise: str | None = None,
) -> CoordinatorSettings:
    """Read the coordinator's settings. The arguments come from flags and override the environment.

    Creates the data directory and the secret if they are missing. Raises `Misconfigured`.
    """
    if journal is not None:
        location = parse_journal(text_of({"--journal": journal}, "--journal"), "--journal")
    else:
        location = parse_journal(text_of(env, "WEFT_JOURNAL") or "sqlite", "WEFT_JOURNAL")
    env_host, env_port = listen_address(env)
    bind_host = host or env_host or COORDINATOR_HOST
    bind_port = parse_port(str(port), "--port") if port is not None else env_port
    directory = parse_path(data_dir, "--data-dir") if data_dir else data_directory(env)
    open_to_others = not is_loopback(bind_host)
    profile = read_profile(env)
    given = find_keyring(env, directory)
    token_file = token_file_of(env)
    tokens = read_tokens(env)
    in_file = read_token_file(token_file) if token_file is not None else ()
    check_tokens(bind_host, profile, (*tokens, *in_file))
    if open_to_others and given is None and not tokens and not in_file:
        raise Misconfigured(
            f"{bind_host} can be reached from other machines, and any program there could read and write memory; "
            "set WEFT_SECRET or WEFT_TOKENS first, or bind to 127.0.0.1",
            variable="WEFT_SECRET",
        )
    wanted = open_to_others or "WEFT_TOKENS" in env or "LLORCH_API_TOKEN" in env or token_file is not None
    keyring = given or Keyring((create_secret(directory),))
    return CoordinatorSettings(
        host=bind_host,
        port=COORDINATOR_PORT if bind_port is None else bind_port,
        data_dir=make_directory(directory),
        journal=location,
        is_journal_given=journal is not None or bool(text_of(env, "WEFT_JOURNAL")),
        advertise=_advertised(env, advertise),
        term_lease_ms=_given(env, "WEFT_TERM_LEASE_MS"),
        keyring=keyring,
        tokens=(*tokens, http_token(keyring.current)),
        trusts_own_user=not wanted,
        token_file=token_file,
        profile=profile,
        is_secret_kept=not is_secret_given(env),
        journal_wait_s=count_of(env, "WEFT_JOURNAL_WAIT_SECS", 0, lowest=0),
    )


def read_profile(env: Mapping[str, str]) -> Profile:
    """Read the node API's variables. All are checked, in both profiles. Raises `Misconfigured`."""
    return Profile(
        cloud=is_set(env, "ORCHESTRATORD_CLOUD_PROFILE"),
        cluster_name=text_of(env, "WEFT_CLUSTER") or CLUSTER_NAME,
        node_timeout_ms=_given(env, "ORCHESTRATORD_NODE_TIMEOUT_MS"),
        heartbeat_s=_given(env, "HEARTBEAT_INTERVAL_SECS"),
        stale_check_ms=_given(env, "ORCHESTRATORD_STALE_CHECK_INTERVAL_SECS", unit=1_000),
        node_purge_ms=_given(env, "WEFT_NODE_PURGE_SECS", unit=1_000),
        placement_strategy=choice_of(env, "ORCHESTRATORD_PLACEMENT_STRATEGY", STRATEGIES),
        admission_capacity=count_of(env, "ORCHD_ADMISSION_CAPACITY", ADMISSION_CAPACITY),
        admission_policy=choice_of(env, "ORCHD_ADMISSION_POLICY", ADMISSION_POLICIES),
        runtime_dir=path_of(env, "ORCHD_RUNTIME_DIR") or Path(RUNTIME_DIR),
        watch_interval_ms=count_of(env, "ORCHD_HANDOFF_WATCH_INTERVAL_MS", WATCH_INTERVAL_MS),
        loopback_exempt=is_set(env, "WEFT_LOOPBACK_EXEMPT"),
        beat_skew_ms=1_000 * count_of(env, "WEFT_BEAT_SKEW_SECS", 0),
        migrates=choice_of(env, "WEFT_MIGRATE", ("on", "off")) == "on",
    )


def _given(env: Mapping[str, str], variable: str, *, unit: int = 1) -> int | None:
    """A whole number above zero, times `unit`; None if the variable is not set. Raises `Misconfigured`."""
    return unit * count_of(env, variable, 1) if text_of(env, variable) else None


def _advertised(env: Mapping[str, str], flag: str | None) -> str | None:
    """The configured URL at which other machines reach this coordinator, or None."""
    variable = "--advertise" if flag else "WEFT_ADVERTISE"
    if not (url := clean(flag) if flag else text_of(env, "WEFT_ADVERTISE")):
        return None
    full = parse_web_address(url, variable)
    # The URL is in the log, which every client may read, and clients append paths to it.
    if not set(full).isdisjoint(" ?#@\\"):
        raise Misconfigured(
            f"{variable} must not contain a login, or any of the characters ? # @ \\", variable=variable
        )
    return urlsplit(full).geturl()


def check_tokens(bind_host: str, profile: Profile, tokens: tuple[str, ...]) -> None:
    """Require a long token if other machines can reach a coordinator in the cloud profile. Raises `Misconfigured`.

    This is checked at the start, and again when the token file changes.
    """
    if not profile.cloud or is_loopback(bind_host):
        return
    if not tokens:
        raise Misconfigured(
            f"{bind_host} can be reached from other machines, and the cloud profile requires a token; "
            "set LLORCH_API_TOKEN or LLORCH_API_TOKEN_FILE, or bind to 127.0.0.1",
            variable="LLORCH_API_TOKEN",
        )
    check_token_length(tokens)


def listen_address(env: Mapping[str, str]) -> tuple[str | None, int | None]:
    """The coordinator's host and port, from the variables of both APIs. Raises `Misconfigured` if they disagree."""
    host = text_of(env, "COORDINATOR_HOST") or None
    port_text = port_text_of(env, "COORDINATOR_PORT")
    port = parse_port(port_text, "COORDINATOR_PORT") if port_text else None
    if not (address := text_of(env, "ORCHD_ADDR")):
        return host, port
    other_host, other_port = split_address(address, "ORCHD_ADDR")
    if (host is not None and host != other_host) or (port is not None and port != other_port):
        said = ", ".join(
            f"{name}={text}" for name, text in (("COORDINATOR_HOST", host), ("COORDINATOR_PORT", port_text)) if text
        )
        raise Misconfigured(f"{said} and ORCHD_ADDR={address} disagree; set one of them", variable="ORCHD_ADDR")
    return other_host, other_port


def unused_settings(env: Mapping[str, str]) -> dict[str, str]:
    """The node API's variables that are set although they have no effect, each with the reason."""
    return {name: _UNUSED_REASON for name in _UNUSED if text_of(env, name)}
