"""Runs the coordinator, and kills it at a step: STEP COUNT, then the coordinator's flags."""

import sys

import msgspec
from tests.process.failpoints import Failpoint, KilledFolder, KilledJournal

from weft.coordinator import __main__ as process

point = Failpoint(sys.argv[1], int(sys.argv[2]))
open_journal, usual_limits = process.open_journal, process.limits_of


async def open_killed(location, directory):
    return KilledJournal(await open_journal(location, directory), point)


def limits_of(settings):
    """Take a snapshot every twenty events, so that every step is soon reached."""
    return msgspec.structs.replace(usual_limits(settings), snapshot_events=20, kept_batches=5)


process.open_journal = open_killed
process.SnapshotFolder = lambda directory, key: KilledFolder(directory, key, point)
process.limits_of = limits_of
sys.exit(process.main(sys.argv[3:]))
