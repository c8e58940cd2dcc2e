"""`python -m weft.coordinator`: runs a coordinator with the system's clock, the configured journal and the network.

Prints one line on stdout when it listens, and everything else as structured lines on stderr. Exits with 0 after
SIGTERM, 2 for wrong settings or arguments, 1 for a failure.
"""

import argparse
import asyncio
import gc
import logging
import os
import signal
import socket
import sys
import time
from collections.abc import Coroutine, Mapping
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

if __name__ == "__main__":
    gc.disable()  # Imports leave no garbage, and looking for it takes a fifth of their time.

import dataclasses

import uvloop
from msgspec.structs import replace

from weft.api.server.server import HttpServer, bind
from weft.config import (
    CoordinatorSettings,
    check_tokens,
    join_address,
    own_names,
    read_authorities,
    read_coordinator_settings,
    unused_settings,
)
from weft.config.availability import read_availability_policy
from weft.config.committee import read_committee_settings
from weft.config.credentials import is_secret_quoted
from weft.config.layers import CelestiaSettings, read_layer_settings
from weft.config.machine_key import open_machine_key
from weft.coordinator.app import Coordinator
from weft.coordinator.chain.directory import adopt_chain, open_member
from weft.coordinator.chain.founding import found_chain
from weft.coordinator.chain.membership import Membership, find_membership
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.committee.receipt_signing import CommitteePorts
from weft.coordinator.committee.vault import FOLDER, FileVault, MemoryVault
from weft.coordinator.encryption import EncryptionNotice
from weft.coordinator.exposure import check_credentials, require_long_credentials, restore_encryption, set_up_encryption
from weft.coordinator.journal_wait import await_journal
from weft.coordinator.keyring_task import KeyringTask
from weft.coordinator.limits import Limits, limits_of
from weft.coordinator.listener_keys import follow_keys
from weft.coordinator.options import LogStorage, Options
from weft.coordinator.recovery.at_start import recover_log
from weft.coordinator.recovery.offline_commands import OfflineLedger
from weft.coordinator.recovery.rebuild import SHARED_LOCK
from weft.coordinator.scheduling.local_engines import HandoffWatch
from weft.coordinator.scheduling.waiting_jobs import Admission, Policy
from weft.coordinator.tokens import TokenFile
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.layers_from_settings import check_layers, open_layers
from weft.ledger.core.engine_choice import Strategy
from weft.ledger.journal import Journal, open_journal, open_shared_journal
from weft.ledger.journal.acknowledged import AcknowledgedTail
from weft.ledger.journal.lock import ProcessLock
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.publisher_key import PublisherKey
from weft.model.availability import Acknowledgement, Role
from weft.model.errors import JournalLocked, Misconfigured, WeftError
from weft.model.escaping import printable
from weft.model.journal_address import JournalKind
from weft.model.signing_keys import SigningKey
from weft.runtime.command_line import mask_argument, mask_credentials
from weft.runtime.engines.handoff_files import HandoffDirectory, process_is_alive
from weft.runtime.http import HttpxHttp
from weft.runtime.native_core import describe_missing_core, has_core
from weft.runtime.output import ignore_output_errors
from weft.runtime.private_process import create_only_private_files, forbid_core_dumps, make_private
from weft.runtime.restarting import start_background
from weft.runtime.system_clock import SystemClock, SystemRandom
from weft.runtime.telemetry import Log, LogBridge

SNAPSHOTS = "snapshots"
"""The folder of snapshots in the data directory."""
_NOT_IN_A_CHAIN: Final = (
    "this machine is a member of a chain, and its journal is only a cache, which it repairs at its start. If all "
    "members have lost the chain, run this with another --data-dir and without WEFT_CHAIN, and found a new chain there"
)
_SWITCH_S: Final = 0.001
"""How long the event loop may hold the interpreter lock while the journal's thread wants it: a whole batch waits for
that thread. Python's default of five milliseconds is forty times what a good disk takes for a sync."""
_GC_OBJECTS: Final = 20_000
"""New objects between two garbage collections. With Python's default of 700, every waiting heartbeat reaches the oldest
generation, and a coordinator of thousands of nodes spends much of its time in full collections."""


def main(arguments: list[str] | None = None) -> int:
    """Run a coordinator; returns the process's exit status."""
    flags = _parser().parse_args(arguments)
    if flags.journal is not None and "://" in flags.journal:
        mask_argument(flags.journal)  # Its password may have spaces, which end a URL in other text.
    mask_credentials()
    clock = SystemClock()
    log = Log(sys.stderr, clock.now_ms, process="coordinator", pid=os.getpid())
    logging.basicConfig(handlers=[LogBridge(log)], level=logging.WARNING)
    try:
        journal = "memory" if flags.memory else flags.journal
        membership = None if flags.found_chain else find_membership(os.environ, flags.data_dir, journal)
        given = {"host": flags.host, "port": flags.port, "journal": journal, "advertise": flags.advertise}
        if membership is not None:
            given = membership.complete(given, os.environ)
        settings = read_coordinator_settings(os.environ, data_dir=flags.data_dir, **given)
        limits = limits_of(settings)
        if settings.journal.kind is not JournalKind.MEMORY:
            _close_stored_data(settings.data_dir)
        restore_encryption(settings, log)
        if flags.join_chain and membership is not None:
            with ProcessLock.take(settings.data_dir / SHARED_LOCK):
                adopt_chain(membership.chain, settings.data_dir, PublisherKey(settings.keyring))
            return 0
        if flags.found_chain:
            founding = found_chain(flags.found_chain, flags.member, settings, os.environ, clock, SystemRandom(), log)
            sys.stdout.write(asyncio.run(founding) + "\n")
            return 0
        set_up_encryption(os.environ, settings, log)
        offline = OfflineLedger(
            settings, _snapshots(settings, PublisherKey(settings.keyring)), os.environ, clock, SystemRandom(), log
        )
        if (work := _offline_work(flags, offline)) is not None:
            if membership is not None:
                work.close()
                raise Misconfigured(_NOT_IN_A_CHAIN, variable="WEFT_CHAIN")
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                runner.run(work)
            if flags.begin_log:
                require_long_credentials(settings.data_dir)
            return 0
        if settings.journal.is_shared and settings.journal_wait_s:
            # Before it listens, so that clients turn to other coordinators at once.
            asyncio.run(await_journal(settings.journal, settings.journal_wait_s, log))
        with (
            bind(settings.host, settings.port) as listener,
            asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        ):
            runner.run(_serve(settings, limits, membership, listener, clock, log))
    except WeftError as error:
        # `weft up` shows the last line, and a database driver's message may have several.
        sys.stderr.write(f"weft coordinator: {printable(' '.join(str(error).splitlines()))}\n")
        return 2 if isinstance(error, Misconfigured | JournalLocked) else 1
    return 0


async def _serve(
    settings: CoordinatorSettings,
    limits: Limits,
    membership: Membership | None,
    listener: socket.socket,
    clock: SystemClock,
    log: Log,
) -> None:
    _check_core(log)
    configured = read_layer_settings(os.environ)
    for variable, reason in unused_settings(os.environ).items():
        log.warning("a setting has no effect", variable=variable, reason=reason)
    if is_secret_quoted(os.environ):
        log.warning(
            "WEFT_SECRET has quotes around it, which `docker --env-file` keeps and a shell removes; they are part of "
            "the secret, so every machine must keep them"
        )
    # A journal in a file has its own lock. With a shared journal, the rest of the data directory still belongs to one
    # process.
    has_others = settings.journal.is_shared or membership is not None
    lock = ProcessLock.take(settings.data_dir / SHARED_LOCK) if has_others else None
    keys = ClusterKeys(settings.keyring)
    layers = open_layers(configured, clock, SystemRandom(), keys.publisher, settings.data_dir)
    if membership is None:
        opened = await _open_log(settings, layers, keys.publisher, clock, log)
    else:
        ports = await open_member(membership.chain, membership.own, settings.data_dir, keys, os.environ, log)
        opened = LogStorage(journal=ports.cached.journal, chain=ports, snapshots=ports.cache.snapshots)
    machine_key = _machine_key(settings, log)
    if isinstance(configured.primary, CelestiaSettings) and configured.primary.namespace is None:
        log.info(
            "DA_NAMESPACE is not set; the namespace is derived from the secret", place=layers[Role.PRIMARY].identity
        )
    if isinstance(layers.get(Role.PRIMARY), MemoryLayer):
        log.warning("the primary layer is in memory and loses everything when this process exits (USE_MOCK_DA)")
    for validator in configured.secondary.validators if configured.secondary is not None else ():
        if validator.can_be_impersonated:
            log.warning(
                "QUORUM_VALIDATORS has a validator without its key, so the first server that answers there is trusted; "
                "append #PUBLIC_KEY, which `weft witness validator` prints when it starts",
                url=validator.url,
            )
    coordinator = _assemble(settings, limits, opened, layers, keys, machine_key, listener.getsockname()[1], clock, log)
    try:
        is_member = membership is not None
        check_credentials(settings, is_new=not is_member and await opened.journal.tail() == 0, is_member=is_member)
        await check_layers(layers)
        await coordinator.start()
    except BaseException:
        await opened.journal.close()
        raise
    sys.setswitchinterval(_SWITCH_S)
    # The replayed state lives as long as the process, so the garbage collector need not scan it again and again.
    gc.collect()
    gc.freeze()
    gc.set_threshold(_GC_OBJECTS)
    watchers = _start_watchers(settings, coordinator, log)
    keyring = KeyringTask(coordinator, settings, machine_key, os.environ, log)
    watchers.append(start_background("reporting the keyring", keyring.run))
    try:
        await _answer_requests(settings, coordinator, opened.journal, listener, log)
    finally:
        for task in watchers:
            task.cancel()
        await coordinator.stop()
        if lock is not None:
            lock.close()
        log.info("stopped")


def _close_stored_data(directory: Path) -> None:
    """Earlier releases have left these readable if the directory is."""
    for pattern in ("*.sqlite*", SNAPSHOTS, "celestia*", "chain*"):
        for path in directory.glob(pattern):
            make_private(path)


def _check_core(log: Log) -> None:
    """Raise `Misconfigured` if a setting needs the Rust core, and that is not built."""
    if has_core():
        return
    if read_committee_settings(os.environ).peers:
        raise Misconfigured(describe_missing_core("signing receipts (WEFT_PEERS)"), variable="WEFT_PEERS")
    log.info("the Rust core is not built, so HTTPS and signed receipts are unavailable; `make build` builds it")


async def _open_log(
    settings: CoordinatorSettings, layers: Mapping[Role, Layer], key: SigningKey, clock: SystemClock, log: Log
) -> LogStorage:
    """Open the journal, after restoring what it lacks from the layers."""
    location = settings.journal
    shared = await open_shared_journal(location) if location.is_shared else None
    acknowledged = None if shared is None else AcknowledgedTail(settings.data_dir, location)
    for warning in getattr(shared, "warnings", ()):
        log.warning(warning, journal=location.shown)
    try:
        await recover_log(settings, shared, list(layers.values()), _snapshots(settings, key), key, clock, log)
        if shared is not None and acknowledged is not None:
            await acknowledged.check(shared)
    except BaseException:
        if shared is not None:
            await shared.close()
        raise
    journal = shared or await open_journal(location, settings.data_dir)
    return LogStorage(journal=journal, shared=shared, acknowledged=acknowledged, snapshots=_snapshots(settings, key))


def _assemble(
    settings: CoordinatorSettings,
    limits: Limits,
    opened: LogStorage,
    layers: Mapping[Role, Layer],
    keys: ClusterKeys,
    machine_key: SigningKey | None,
    port: int,
    clock: SystemClock,
    log: Log,
) -> Coordinator:
    profile, policy = settings.profile, read_availability_policy(os.environ)
    if opened.chain is not None:
        policy = replace(policy, acknowledgement=Acknowledgement.COMMITTED)
    options = Options(
        machine_key=None if machine_key is None else machine_key.public.hex(),
        name=f"{socket.gethostname()}:{os.getpid()}",
        tokens=settings.tokens,
        trusts_own_user=settings.trusts_own_user,
        home=not profile.cloud,
        cluster_name=profile.cluster_name,
        loopback_exempt=profile.loopback_exempt,
        strategy=Strategy(profile.placement_strategy),
        admission=Admission(profile.admission_capacity, Policy(profile.admission_policy)),
        limits=limits,
        address=settings.advertise or _default_url(settings.host, port),
        availability=policy,
        host_names=own_names(settings.host, urlsplit(settings.advertise or "").hostname),
    )
    # Cursors on disk would outlive a journal in memory.
    directory = None if settings.journal.kind is JournalKind.MEMORY else settings.data_dir
    storage = dataclasses.replace(opened, layers=layers, directory=directory)
    return Coordinator(
        storage, options, keys, clock, SystemRandom(), log, committee=_committee(settings), stopwatch=time.perf_counter
    )


async def _answer_requests(
    settings: CoordinatorSettings, coordinator: Coordinator, journal: Journal, listener: socket.socket, log: Log
) -> None:
    """Serve until SIGTERM, or until one of the coordinator's tasks fails; raises its error."""
    url = f"http://{join_address(settings.host, listener.getsockname()[1])}"

    def announce() -> None:
        sys.stdout.write(f"weft coordinator listening on {url}\n")
        sys.stdout.flush()

    server = HttpServer(coordinator.app, announce, coordinator.drain)
    follow_keys(coordinator.keys, server, coordinator.gate)
    notice = EncryptionNotice(server, journal, os.environ, settings, log)
    await notice.mark_journal()
    following = [start_background("watching the encryption setting", notice.watch)]
    if settings.journal.is_shared or coordinator.member is not None:
        from weft.coordinator.failover_notice import FailoverNotice

        failover = FailoverNotice(
            server, coordinator.coordinators, coordinator.engines, coordinator.keys, os.environ, settings, log
        )
        following.append(start_background("naming the coordinators", failover.update_headers))
        following.append(start_background("watching other coordinators' engines", coordinator.engines.watch))
        following.append(start_background("announcing this coordinator", failover.announce))
        following.append(start_background("saving the list of coordinators", failover.save))
    serving = asyncio.create_task(server.serve(sockets=[listener]))
    failing = asyncio.create_task(coordinator.failed())
    try:
        await asyncio.wait({serving, failing}, return_when=asyncio.FIRST_COMPLETED)
        if failing.done():
            server.stop()
        await serving
        if failing.done():
            failing.result()
    finally:
        for task in (failing, *following):
            task.cancel()


def _machine_key(settings: CoordinatorSettings, log: Log) -> SigningKey | None:
    try:
        return open_machine_key(settings.data_dir)
    except Misconfigured as error:
        log.warning("this coordinator has no machine key, so it cannot rotate the secret", reason=error.message)
        return None


def _snapshots(settings: CoordinatorSettings, key: SigningKey) -> SnapshotFolder | None:
    """The folder of snapshots, or None for a journal in memory."""
    if settings.journal.kind is JournalKind.MEMORY:
        return None
    return SnapshotFolder(settings.data_dir / SNAPSHOTS, key)


def _committee(settings: CoordinatorSettings) -> CommitteePorts | None:
    """The other coordinators of the committee, or None if WEFT_PEERS names none."""
    found = read_committee_settings(os.environ)
    if not found.peers:
        return None
    # With a journal in memory, a new life has a new log, and needs no share of an old key.
    is_kept = settings.journal.kind is not JournalKind.MEMORY
    files = FileVault(settings.data_dir / FOLDER, settings.secret, SystemRandom(), settings.keyring.secrets)
    return CommitteePorts(
        peers=found.peers,
        http=HttpxHttp(context=read_authorities(os.environ)),
        vault=files if is_kept else MemoryVault(),
        threshold=found.threshold,
    )


def _default_url(host: str, port: int) -> str:
    """The URL at which other machines reach this process when WEFT_ADVERTISE is not set."""
    everywhere = host.strip("[]") in ("0.0.0.0", "::", "")  # noqa: S104 - compared with, not bound to
    return f"http://{join_address(socket.gethostname() if everywhere else host, port)}"


def _start_watchers(settings: CoordinatorSettings, coordinator: Coordinator, log: Log) -> list["asyncio.Task[None]"]:
    """Start the tasks that watch files: the token file, and in the home profile the handoff files of local engines."""
    tasks: list[asyncio.Task[None]] = []
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGHUP, lambda: log.info("SIGHUP has no effect: LLORCH_API_TOKEN_FILE is not set"))
    if settings.token_file is not None:
        check = partial(check_tokens, settings.host, settings.profile)
        tokens = TokenFile(coordinator.gate, settings.tokens, settings.token_file, log, check)
        tokens.check_file()
        loop.add_signal_handler(signal.SIGHUP, lambda: tokens.check_file(always=True))
        tasks.append(start_background("watching the token file", tokens.watch))
    if not settings.profile.cloud:

        def refuse(path: Path, why: str) -> None:
            log.warning("a handoff file was skipped", path=str(path), reason=why)

        directory, interval_ms = settings.profile.runtime_dir, settings.profile.watch_interval_ms
        engines = HandoffDirectory(directory, refuse)
        watch = HandoffWatch(engines, coordinator.take_local_pools, process_is_alive, interval_ms, log.warning)
        tasks.append(start_background("watching handoff files", watch.watch))
    return tasks


def _offline_work(flags: argparse.Namespace, ledger: OfflineLedger) -> Coroutine[None, None, None] | None:
    """The offline work that the arguments ask for instead of serving, or None."""
    if flags.rebuild_from is not None:
        return ledger.rebuild(flags.rebuild_from, flags.cluster, forced=flags.force, publisher=flags.publisher)
    if flags.list_logs is not None:
        return ledger.list_logs(flags.list_logs)
    if flags.list_branches:
        return ledger.list_branches()
    if flags.choose_branch is not None:
        return ledger.choose_branch(flags.choose_branch, flags.cluster)
    if flags.authenticate:
        return ledger.authenticate(forced=flags.force)
    return ledger.begin() if flags.begin_log else None


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="weft.coordinator",
        description="Tracks the cluster's nodes, their addresses and what each one stores.",
    )
    parser.add_argument("--host", help="address to listen on (COORDINATOR_HOST, else 127.0.0.1)")
    parser.add_argument("--port", type=int, help="port to listen on, 0 for any (COORDINATOR_PORT, else 8080)")
    parser.add_argument("--data-dir", help="where the journal and the secret are kept (WEFT_DATA_DIR)")
    parser.add_argument("--journal", help="sqlite, memory, nats://… or postgres://… (WEFT_JOURNAL, else sqlite)")
    parser.add_argument(
        "--advertise", metavar="URL", help="the address that other machines connect to (WEFT_ADVERTISE)"
    )
    parser.add_argument(
        "--rebuild-from",
        metavar="SOURCE",
        help="rebuild the journal and snapshots from layers or the journal, and exit",
    )
    parser.add_argument("--cluster", metavar="ID", help="the cluster whose log to rebuild, if the layers hold several")
    parser.add_argument("--publisher", metavar="KEY", help="rebuild the log of a lost secret with this public key")
    parser.add_argument("--force", action="store_true", help="rebuild even if acknowledged batches are missing")
    parser.add_argument(
        "--list-logs", metavar="SOURCE", help="list the clusters whose logs are in the layers, and exit"
    )
    parser.add_argument("--list-branches", action="store_true", help="list the branches of a forked log, and exit")
    parser.add_argument("--choose-branch", metavar="ID", help="make a branch the log, archive the others, and exit")
    parser.add_argument("--authenticate", action="store_true", help="sign the log from now on, and exit")
    parser.add_argument("--begin-log", action="store_true", help="replace any log with a new, empty one, and exit")
    parser.add_argument("--found-chain", type=Path, metavar="FILE", help="write the file of a new chain, and exit")
    parser.add_argument("--join-chain", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--member", action="append", default=[], help="a member of that chain; at least four")
    parser.add_argument("--memory", action="store_true", help="keep the journal in memory; it is lost on exit")
    return parser


if __name__ == "__main__":
    gc.freeze()  # The collector need not walk through the imported modules again, now or at the end.
    gc.enable()
    ignore_output_errors()
    forbid_core_dumps()
    create_only_private_files()
    sys.exit(main())
