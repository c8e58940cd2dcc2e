"""Checks before a coordinator writes: the journal and the secret must match the log that was shipped to the layers."""

import asyncio
from pathlib import Path

import pytest

from harness.core import append_all
from tests.availability.lab import KeptJournal, Lab
from weft.model.availability import Role
from weft.model.errors import JournalDamaged, Misconfigured, WeftError
from weft.model.ids import Position

P, S = Role.PRIMARY, Role.SECONDARY


async def ship_and_kill(lab: Lab, directory: Path) -> None:
    lab.directory = directory
    await lab.serve_cluster()
    await lab.register_each(range(3))
    await asyncio.sleep(0.1)
    await lab.kill()


def open_files() -> list[Path]:
    return [descriptor.resolve() for descriptor in Path("/proc/self/fd").iterdir()]


async def refused(lab: Lab, kind: type[WeftError], message: str) -> WeftError:
    """Return the error with which a start fails, and check that it leaves the journal unchanged."""
    tail = await lab.journal.tail()
    with pytest.raises(kind, match=message) as error:
        await lab.serve()
    assert await lab.journal.tail() == tail
    assert lab.coordinator.availability is not None
    lab.coordinator.availability.notes.close_files()
    lab.coordinator = None  # type: ignore[assignment]
    return error.value


@pytest.mark.lab(roles=[P, S])
async def test_killed_coordinators_leave_no_file_open(lab: Lab, tmp_path: Path) -> None:
    await ship_and_kill(lab, tmp_path)
    for _ in range(5):
        await lab.serve()
        await lab.kill()
    await lab.serve()
    assert open_files().count(tmp_path / "availability.sqlite.tail") == 1


@pytest.mark.lab(roles=[P, S])
async def test_older_copy_of_journal_is_refused(lab: Lab, tmp_path: Path) -> None:
    # A coordinator that continued such a journal would assign the same positions a second time.
    await ship_and_kill(lab, tmp_path)
    whole, older = lab.journal, KeptJournal()
    await append_all(older, (await whole.read(Position(0), 100))[:2])
    for restored in (older, KeptJournal()):
        lab.journal = restored
        await refused(lab, JournalDamaged, f"ends at position {await restored.tail()}, .* older copy or lost")
    lab.journal = whole
    await lab.serve()


@pytest.mark.lab(roles=[P, S])
async def test_changed_secret_is_refused(lab: Lab, tmp_path: Path) -> None:
    await ship_and_kill(lab, tmp_path)
    lab.secret = b"another secret of forty letters, or about"
    error = await refused(lab, Misconfigured, "different secret")
    assert isinstance(error, Misconfigured)
    assert error.variable == "WEFT_SECRET"
