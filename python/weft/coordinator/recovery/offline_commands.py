"""The offline work of `weft ledger`, while no coordinator runs: rebuild the log, list logs in layers, begin a new one.

An operator decides on each of these. What a coordinator restores by itself is in `weft.coordinator.recovery.at_start`.
"""

import asyncio
import os
import shutil
import socket
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

from weft.config import CoordinatorSettings
from weft.config.layers import read_layer_settings
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.handlers.state import JOURNAL
from weft.coordinator.recovery.catch_up import find_cluster
from weft.coordinator.recovery.choosing import ASIDE, LogBranches
from weft.coordinator.recovery.rebuild import (
    Restored,
    begin_log,
    leave_old_log,
    replay_journal,
    restore_from_journal,
    restore_from_layers,
    throttled,
    throttled_progress,
    with_end,
)
from weft.coordinator.recovery.replaced_journal import describe_old
from weft.coordinator.recovery.salvage import salvage_journal
from weft.coordinator.writer.journal_backend import JournalBackend
from weft.coordinator.writer.leader_election import Pulse
from weft.coordinator.writer.writer import Writer
from weft.ledger.availability.catalogue import FoundLog, Looked, Survey, format_search, survey_layers
from weft.ledger.availability.layer import Layer, ordered
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.layers_from_settings import choose_layers, open_layers
from weft.ledger.availability.log_assembly import OnProgress, Target
from weft.ledger.availability.log_comparison import format_differing
from weft.ledger.journal import Journal, open_journal, open_shared_journal
from weft.ledger.journal.acknowledged import AcknowledgedTail
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.ledger.journal.incomplete_mark import check_filled, read_filling
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.publisher_key import LostPublisherKey, PublisherKey
from weft.model.availability import Role
from weft.model.digest_encoding import Digest, canonical_bytes
from weft.model.errors import InvalidField, JournalFailed, JournalLocked, LayerFailed, Misconfigured
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import parse_public_key
from weft.runtime.closing import closing
from weft.runtime.interfaces import Clock, Random
from weft.runtime.telemetry import Log, Metrics

_Shown = tuple[OnProgress, Looked]
"""Shows the progress of a rebuild, and of a search through the layers."""


def choose_log(logs: Sequence[FoundLog], wanted: str | None) -> ClusterId | None:
    """The cluster whose log to use: the one whose id begins with `wanted`, or the only one.

    None if there is no log. Raises `InvalidField` or `JournalFailed`, which list the logs, if the choice is not clear.
    """
    listed = "; ".join(map(str, logs))
    if wanted is not None:
        fitting = [log for log in logs if log.cluster_id.hex().startswith(wanted.strip().lower())]
        if len(fitting) != 1 or not wanted.strip():
            raise InvalidField(f"--cluster must be the id prefix of one of these: {listed}", field="cluster")
        return fitting[0].cluster_id
    if len(logs) > 1:
        raise JournalFailed(
            f"the layers hold the logs of {len(logs)} clusters: {listed}. Choose one: weft ledger rebuild --from "
            "layers --cluster ID"
        )
    return logs[0].cluster_id if logs else None


def advise_lost_secret(survey: Survey) -> str:
    """How to continue a log that another secret has signed. Anyone can post one, so only an operator may decide."""
    commands = ", or ".join(f"weft ledger rebuild --publisher {key}" for key in survey.foreign_keys)
    return (
        f"If the secret is lost, and you trust that those blobs are this cluster's, run: {commands}" if commands else ""
    )


class OfflineLedger:
    """The log of a coordinator that does not run, found by its settings. Prints what it does on stdout."""

    def __init__(
        self,
        settings: CoordinatorSettings,
        snapshots: SnapshotFolder | None,
        env: Mapping[str, str],
        clock: Clock,
        random: Random,
        log: Log,
    ) -> None:
        self._settings, self._env, self._clock, self._random, self._log = settings, env, clock, random, log
        self._folder = snapshots
        self._key = PublisherKey(settings.keyring)

    async def rebuild(self, source: str, wanted: str | None, *, forced: bool, publisher: str | None = None) -> None:
        """Rebuild the log on disk from layers or from the journal. If it raises `WeftError`, nothing has changed.

        `publisher` is the public key of a lost secret, whose log to read in place of this secret's.
        """
        public = None if publisher is None else parse_public_key(publisher)
        if publisher is not None and (public is None or source == JOURNAL):
            raise InvalidField(
                "--publisher needs the 64 hex digits that the coordinator printed, and layers as the source",
                field="publisher",
            )
        key = self._key if public is None else LostPublisherKey(public)
        snapshots = self._snapshots()
        with self._show_progress() as (report, looked):
            if source == JOURNAL:
                restored = await self._rebuild_from_journal(snapshots, report, forced=forced)
            else:
                restored = await self._rebuild_from_layers(source, wanted, key, (report, looked), forced=forced)
        _say(f"rebuilt up to position {restored.position}, {restored.events} events")
        _say(f"state digest {restored.state_digest.hex()}")
        if public is not None:
            _say("the log continues under this machine's secret; back that up, and join the nodes with it again")
        for doubt in restored.doubts:
            _say(f"warning: {doubt}")
        if restored.aside:
            _say(describe_old(restored.aside, snapshots))
        if restored.list_aside:
            _say(f"acknowledged batches were discarded; the old cursors are in {restored.list_aside}")

    async def list_logs(self, source: str) -> None:
        """List the clusters whose logs layers hold."""
        async with self._open_layers() as layers:
            with self._show_progress() as (_, looked):
                survey = await survey_layers(choose_layers(layers, source), self._key.public, looked)
        for log in survey.logs:
            _say(str(log))
        if not survey.logs:
            _say("the layers hold no log signed with this secret")
        if survey.foreign_count:
            _say(f"{survey.foreign_count} blobs come from other publishers, or were signed with a different secret")

    async def list_branches(self) -> None:
        """List the branches of this cluster's log, if it has several."""
        async with self._branches(None) as (branches, (_, looked)):
            own, others = await branches.find(looked)
        if own is not None:
            _say(str(own))
        for line in format_differing(others).split("; ") if own is not None or len(others) > 1 else ():
            _say(line)
        if own is None and len(others) < 2:
            _say("the log has one branch")

    async def choose_branch(self, wanted: str, cluster: str | None) -> None:
        """Make one branch the log, and keep the others aside."""
        async with self._branches(cluster) as (branches, (report, looked)):
            restored = await branches.choose(wanted, self._begin_term, report, looked)
        if restored is None:
            _say("the journal already has this branch; every later rebuild will choose it too")
        else:
            _say(f"the log has the chosen branch, up to position {restored.position}")
            if restored.aside:
                _say(describe_old(restored.aside, self._snapshots()))
        _say(f"the other branches are kept in {self._settings.data_dir / ASIDE}, and can be chosen from there")

    @asynccontextmanager
    async def _branches(self, cluster: str | None) -> AsyncIterator[tuple[LogBranches, _Shown]]:
        snapshots = self._snapshots()
        async with self._open_layers() as opened:
            layers = [layer for layer in opened.values() if not isinstance(layer, MemoryLayer)]
            with self._show_progress() as shown:
                cluster_id = None if cluster else await find_cluster(self._settings, snapshots)
                if cluster_id is None:
                    cluster_id = choose_log((await survey_layers(layers, self._key.public, shown[1])).logs, cluster)
                if cluster_id is None:
                    raise JournalFailed("neither this disk nor a layer has a log signed with this secret")
                yield LogBranches(self._settings, snapshots, layers, self._key, cluster_id), shown

    async def _begin_term(self, journal: AuthenticatedJournal, target: Target, abandoned: tuple[Digest, ...]) -> None:
        backend = self._backend(journal)
        backend.writer.adopt(target.state, target.answered)
        if not await backend.begin_term(f"{socket.gethostname()}:{os.getpid()}", abandoned=abandoned):
            raise JournalFailed("another coordinator is writing this log; stop it, and run this command again")

    async def authenticate(self, *, forced: bool) -> None:
        """Sign the log with this secret from now on. With `forced`, also a log that does not verify under it."""
        location, snapshots = self._settings.journal, self._snapshots()
        shared = await open_shared_journal(location) if location.is_shared else None
        async with closing(shared or await open_journal(location, self._settings.data_dir)) as opened:
            if shared is not None:
                await check_filled(shared, await read_filling(shared), location.shown)
                await AcknowledgedTail(self._settings.data_dir, location).check(shared)
            journal = self._authenticated(opened)
            with self._show_progress() as (report, _):
                target = await replay_journal(opened if forced else journal, snapshots, report)
            if target.state.ledger is None:
                raise JournalFailed(f"{location.shown} holds no log; a new one is authenticated from its start")
            if not journal.is_authenticated:
                ClusterKeys(self._settings.keyring).check(target.state)
                await self._begin_term(journal, target, ())
                if shared is not None:
                    # Running coordinators then elect a writer at once.
                    ended = Pulse(term=target.state.ledger.term, writer="", count=0, ended=True)
                    await shared.pulse(canonical_bytes(ended))
        _say(f"the log is authenticated up to position {target.state.marks.position}, and will stay so")

    async def begin(self) -> None:
        """Begin a new, empty log. The old journal of this disk is kept under another name."""
        location, directory, snapshots = self._settings.journal, self._settings.data_dir, self._snapshots()
        if location.is_shared:
            aside, list_aside = await self._begin_shared(snapshots)
            old = f"the old snapshots are in {aside}"
        else:
            aside, list_aside = await begin_log(directory, snapshots, self._found)
            old = describe_old(aside, snapshots) if aside else ""
        _say("started a new log; the next coordinator with these settings continues it")
        if aside:
            _say(old)
        if list_aside:
            _say(f"the old cursors of the layers are in {list_aside}")

    async def _begin_shared(self, snapshots: SnapshotFolder) -> tuple[str, str]:
        """Begin a log in an empty shared journal. Returns where this disk's old snapshots and cursors are."""
        location = self._settings.journal
        async with closing(await open_shared_journal(location)) as journal:
            if tail := await journal.tail():
                raise JournalFailed(
                    f"{location.shown} holds a log up to position {tail}, which others may be writing; choose another "
                    "name in it for a new one",
                    path=location.shown,
                    position=tail,
                )
            # First, because once the log has begun, this command cannot be repeated.
            kept = await leave_old_log(self._settings.data_dir, snapshots)
            AcknowledgedTail(self._settings.data_dir, location).forget()
            await self._found(journal)
            return kept

    async def _rebuild_from_journal(self, snapshots: SnapshotFolder, report: OnProgress, *, forced: bool) -> Restored:
        """Replay the journal. If it is a file that cannot be replayed, salvage what it still holds.

        A file cannot be replayed if it is damaged, and also after an earlier rebuild was killed: a journal is not
        opened beside an unfinished one.
        """
        location, directory, keyring = self._settings.journal, self._settings.data_dir, self._settings.keyring
        if location.is_shared or not forced:
            try:
                restored = await restore_from_journal(location, directory, snapshots, keyring, report)
                if location.is_shared and forced:
                    AcknowledgedTail(directory, location).forget()
                return restored
            except JournalFailed as error:
                if location.is_shared or isinstance(error, JournalLocked):
                    raise
        return await salvage_journal(directory, snapshots, keyring, report, forced=forced)

    async def _rebuild_from_layers(
        self, source: str, wanted: str | None, key: PublisherKey, shown: _Shown, *, forced: bool
    ) -> Restored:
        report, looked = shown
        async with self._open_layers(key) as opened:
            layers = choose_layers(opened, source)
            survey = await survey_layers(layers, key.public, looked)
            if not survey.logs and survey.foreign_count and self._settings.is_secret_kept and key is self._key:
                raise JournalFailed(
                    f"the layers hold {survey.foreign_count} blobs, none of them signed with the secret in "
                    f"{self._settings.data_dir}; set WEFT_SECRET to the cluster's current secret. "
                    + advise_lost_secret(survey)
                )
            cluster_id = choose_log(survey.logs, wanted)
            end = next((log.last for log in survey.logs if log.cluster_id == cluster_id), Position(0))
            return await restore_from_layers(
                layers,
                self._settings.journal,
                self._settings.data_dir,
                self._snapshots(),
                key,
                with_end(report, end),
                cluster_id=cluster_id,
                forced=forced,
            )

    @contextmanager
    def _show_progress(self) -> Iterator[_Shown]:
        """Draw a bar with rates on a terminal; elsewhere print a line every second."""
        if not sys.stderr.isatty():
            now_ms = self._clock.monotonic_ms
            looked: Looked = throttled(lambda layer, *far: _say(f"searching {layer}: {format_search(*far)}"), now_ms)
            yield throttled_progress(_say, now_ms), looked
            return
        # A coordinator that serves need not load this.
        from weft.runtime.progress import count_bar

        with count_bar() as count:
            heights: dict[str, int] = {}

            def show_search(layer: str, blobs: int, left: int) -> None:
                total = heights.setdefault(layer, left)
                count(f"searching {layer}", max(0, total - left) if total else blobs, total)

            yield (
                lambda progress: count(f"batches from {progress.source}", progress.position, progress.end),
                show_search,
            )

    async def _found(self, journal: Journal) -> None:
        """Write the first batch of a new log, and note that no earlier block of a chain has a part of it."""
        backend, writer = self._backend(self._authenticated(journal)), f"{socket.gethostname()}:{os.getpid()}"
        async with self._open_layers() as layers:
            chain, height = ordered(layers[Role.PRIMARY]) if Role.PRIMARY in layers else None, 0
            try:
                # Asked first, because another coordinator may ship the batch from a shared journal at once.
                height = 0 if chain is None else await chain.next_height()
            except LayerFailed as error:
                _say(f"warning: {error.message}")
                _say("the coordinator will read all of its blocks; to skip them, run this again when it responds")
            await backend.open(writer)
            if chain is not None and height and (ledger := backend.writer.state.ledger) is not None:
                await chain.note_origin(ledger.cluster_id, height)

    def _authenticated(self, journal: Journal) -> AuthenticatedJournal:
        return AuthenticatedJournal(journal, lambda: self._settings.keyring, is_shared=self._settings.journal.is_shared)

    def _backend(self, journal: AuthenticatedJournal) -> JournalBackend:
        return JournalBackend(
            Writer(self._log, Metrics()), journal, self._clock, self._random, self._log, seal=journal.seal
        )

    def _snapshots(self) -> SnapshotFolder:
        if self._folder is None:
            raise Misconfigured("an in-memory journal is lost when its process exits", variable="WEFT_JOURNAL")
        return self._folder

    @asynccontextmanager
    async def _open_layers(self, key: PublisherKey | None = None) -> AsyncIterator[Mapping[Role, Layer]]:
        settings, key, directory = read_layer_settings(self._env), key or self._key, self._settings.data_dir
        if key is not self._key:
            # This disk's archive is only for its own secret's blobs. The other stays until a rebuild has succeeded.
            directory /= f"archive-{key.public.hex()[:16]}"
        async with AsyncExitStack() as stack:
            if key is not self._key:
                directory.mkdir(mode=0o700, exist_ok=True)
            layers = open_layers(settings, self._clock, self._random, key, directory)
            for layer in layers.values():
                stack.push_async_callback(layer.close)
            yield layers
        if key is not self._key:
            await asyncio.to_thread(shutil.rmtree, directory)


def _say(line: str) -> None:
    sys.stdout.write(f"weft ledger: {line}\n")
    sys.stdout.flush()
