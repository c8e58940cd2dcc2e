"""Founds a chain from a data directory's log. That also migrates a cluster, changes members, and compacts a chain."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

from weft import config
from weft.config.chain import CHAIN_FILE, host_and_port, parse_member, stored_chain, write_chain
from weft.config.chain_membership import with_secret
from weft.config.used_journals import last_used_shared_journal
from weft.coordinator.chain.directory import cache_of, member_key
from weft.coordinator.exposure import check_lengths, needs_long_credentials, require_long_credentials
from weft.coordinator.recovery.rebuild import SHARED_LOCK
from weft.coordinator.writer.journal_backend import JournalBackend
from weft.coordinator.writer.leader_election import TERM_PULSE_MS
from weft.coordinator.writer.snapshots import Snapshots
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.snapshot import Answered, describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import State
from weft.ledger.journal import MemoryJournal, SharedJournal, SqliteJournal, open_shared_journal
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.ledger.journal.lock import ProcessLock
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import FILE_NAME
from weft.ledger.publisher_key import PublisherKey
from weft.model.chain import MEMBERS_MIN, Chain, ChainMember
from weft.model.constants import COORDINATORS_MAX
from weft.model.errors import JournalDamaged, Misconfigured
from weft.model.escaping import quote_word
from weft.model.keyring import Phase
from weft.runtime.interfaces import Clock, Random
from weft.runtime.telemetry import Log, Metrics


async def found_chain(
    path: Path,
    formatted: Sequence[str],
    settings: config.CoordinatorSettings,
    env: Mapping[str, str],
    clock: Clock,
    random: Random,
    log: Log,
) -> str:
    """Write the chain file, and make it this directory's; returns what to tell the operator.

    If no member is spelled, they are those of the directory's chain.
    """
    directory = settings.data_dir
    before = stored_chain(directory)
    members = list(before.members) if before is not None and not formatted else _parse_members(formatted)
    _check_unused(path, directory)
    if member_key(directory).public.hex() not in {member.key for member in members}:
        raise Misconfigured("this machine must be a member; add what `weft chain key` prints here", variable="MEMBER")
    if settings.keyring.phase is not Phase.RETIRE:
        raise Misconfigured("a rotation is unfinished; first finish it with `weft secret rotate`", variable="FILE")
    with closing(ProcessLock.take(directory / SHARED_LOCK)):
        state, answered = await _read_log(settings, clock, random, log)
        is_new = state.ledger is None
        if is_new or (needs_long_credentials(directory) and not config.is_loopback(host_and_port(members[0])[0])):
            check_lengths(settings, is_new=is_new)
        if is_new:
            writer = Writer(log, Metrics())
            await JournalBackend(writer, MemoryJournal(), clock, random, log).open("founder")
            state = writer.state
        state.key_serial = None  # A chain's batches have no MAC.
        given = config.given_encryption(env)
        chain = Chain(
            founded_ms=clock.now_ms(),
            is_encrypted=given is not False if is_new else config.is_encrypted(env, settings.secret, directory),
            members=tuple(with_secret(member, settings.secret) for member in members),
            position=state.marks.position,
            snapshot=snapshot_bytes(describe(state, answered)),
        )
        write_chain(path, chain)
        if is_new:
            require_long_credentials(directory)
        config.store_encryption(directory, settings.secret, is_on=chain.is_encrypted)
        # From now on, this directory must not continue the log that the chain begins with.
        write_chain(directory / CHAIN_FILE, chain)
    begin = "a new cluster" if is_new else f"this machine's log at position {chain.position}"
    # The running processes are of the release with the earlier rules.
    restart = " --restart" if before is not None and before.rules != chain.rules else ""
    return (
        f"founded chain {chain.chain_id} with {begin}; {chain.faults_max} of its {len(members)} members may fail or "
        f"lie\ncopy {path} to each member, and run there:\n  WEFT_CHAIN={quote_word(path.name)} weft up{restart}"
    )


def _check_unused(path: Path, directory: Path) -> None:
    if path.exists() or path.resolve() == (directory / CHAIN_FILE).resolve():
        raise Misconfigured(f"{path} exists, or is Weft's own copy; choose another name", variable="FILE")


def _parse_members(formatted: Sequence[str]) -> list[ChainMember]:
    members = [parse_member(text) for text in formatted]
    if not MEMBERS_MIN <= len(members) <= COORDINATORS_MAX:
        raise Misconfigured(
            f"a chain has {MEMBERS_MIN} to {COORDINATORS_MAX} members, not {len(members)}; pass what `weft chain key` "
            "prints on each machine",
            variable="MEMBER",
        )
    locations = [host_and_port(member) for member in members]
    locations += [(host, member.engine_port) for (host, _), member in zip(locations, members, strict=True)]
    if len(set(locations)) < len(locations) or len({member.key for member in members}) < len(members):
        raise Misconfigured(
            "each member needs its own key and its own two ports; on a cloned machine, delete machine.key in its data "
            "directory, and run `weft chain key` again",
            variable="MEMBER",
        )
    if len({config.is_loopback(host) for host, _ in locations}) > 1:
        raise Misconfigured(
            "other machines cannot reach a loopback address; pass --host to `weft chain key`", variable="MEMBER"
        )
    return members


async def _read_log(
    settings: config.CoordinatorSettings, clock: Clock, random: Random, log: Log
) -> tuple[State, list[Answered]]:
    """The state of the directory's chain, or else of its journal; an empty one if it has neither."""
    directory, publisher = settings.data_dir, PublisherKey(settings.keyring)
    if (chain := stored_chain(directory)) is not None:
        cache = cache_of(chain, directory, publisher)
        if (checkpoint := cache.read_checkpoint()) is None:
            snapshot = parse_snapshot(chain.snapshot, chain.position)
            return restore(snapshot), list(snapshot.answered)
        try:
            loaded = await cache.load(SqliteJournal, checkpoint)
        except JournalDamaged as error:
            remedy = "start this member until it has caught up, or run this on another one"
            raise JournalDamaged(f"this member's copy of the log is unusable: {error.message}; {remedy}") from error
        await loaded.journal.close()
        return loaded.state, loaded.answered
    if last_used_shared_journal(directory) and not settings.journal.is_shared:
        message = "this coordinator last ran on PostgreSQL or NATS; set WEFT_JOURNAL as then, for this command"
        raise Misconfigured(message, variable="WEFT_JOURNAL")
    if not settings.journal.is_shared and not (directory / FILE_NAME).exists():
        if (machine := config.read_machine(directory)) is not None and machine.coordinator is not None:
            raise Misconfigured(
                f"this machine has joined {machine.coordinator}, and has no log; run this on that machine",
                variable="WEFT_DATA_DIR",
            )
        return State(), []
    shared = await open_shared_journal(settings.journal) if settings.journal.is_shared else None
    opened = shared or SqliteJournal(directory)
    try:
        if shared is not None:
            await _check_stopped(shared)
        journal = AuthenticatedJournal(opened, lambda: settings.keyring, is_shared=settings.journal.is_shared)
        writer = Writer(log, Metrics())
        folder = SnapshotFolder(directory / "snapshots", publisher)
        await Snapshots(
            writer,
            opened,
            folder,
            log,
            Metrics(),
            trims=False,
            every_events=0,
            kept_batches=0,
            shipped=None,
            store=None,
        ).begin()
        journal.start_from(writer.state)
        await JournalBackend(writer, journal, clock, random, log).follow()
    finally:
        await opened.close()
    return writer.state, writer.answered()


async def _check_stopped(journal: SharedJournal) -> None:
    before = await journal.last_pulse()
    await asyncio.sleep(3 * TERM_PULSE_MS / 1_000)
    if await journal.last_pulse() != before:
        message = "another coordinator is writing this journal; first run `weft chain pause` on each of the others"
        raise Misconfigured(message, variable="WEFT_JOURNAL")
