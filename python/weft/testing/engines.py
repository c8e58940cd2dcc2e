"""The simulated engines of a machine: programs beside the agent, each with a handoff file, slots and jobs.

Engines keep running when the agent is killed, and end when the machine loses power; their files remain in both cases.
The agent gets the content of the files directly. Reading real directories is tested elsewhere.
"""

from typing import Final

from weft.runtime.engines.handoff_files import Handoff, HandoffFile

MODELS: Final = ("small", "large")
POOL_IDS: Final = ("p0", "p1")
SLOTS_MAX: Final = 4
_VRAM_BYTES: Final = 8 << 30


class Engine:
    """One engine, with the `jobs` in its slots. One that is not `alive` has crashed and left its file behind."""

    def __init__(self, pool_id: str, pid: int, host: str, slots: int, models: tuple[str, ...]) -> None:
        self.pool_id = pool_id
        self.pid = pid
        self.slots = slots
        self.models = models
        self.alive = True
        self.has_file = True
        self.jobs: set[str] = set()
        self.url = f"http://{host}:{20_000 + pid}"

    def handoff(self) -> Handoff:
        """The content of its handoff file, which is always up to date."""
        free = self.slots - len(self.jobs)
        return Handoff(
            url=self.url,
            pool_id=self.pool_id,
            engine="llamacpp",
            slots_total=self.slots,
            slots_free=free,
            vram_free_bytes=_VRAM_BYTES * free,
            models_available=list(self.models),
            device_mask="0",
            pid=self.pid,
            health_check=False,
        )


class Rack:
    """The engines of one machine, at most one per pool."""

    pool_ids: Final = POOL_IDS

    def __init__(self, host: str) -> None:
        self.engines: dict[str, Engine] = {}
        self._host = host
        self._pids = 0

    def look(self) -> list[HandoffFile]:
        """The current handoff files, sorted by name."""
        return [
            HandoffFile(name=f"{pool_id}-r0.json", handoff=engine.handoff())
            for pool_id, engine in sorted(self.engines.items())
            if engine.has_file
        ]

    def is_alive(self, pid: int) -> bool:
        """Whether an engine runs with this process id."""
        return any(engine.pid == pid and engine.alive for engine in self.engines.values())

    def start(self, pool_id: str, slots: int, models: tuple[str, ...]) -> None:
        """Start a pool's engine in place of the last one. Writes a new file; the old jobs are gone."""
        self._pids += 1
        self.engines[pool_id] = Engine(pool_id, self._pids, self._host, slots, models)

    def crash(self, pool_id: str) -> None:
        """End an engine; its file remains."""
        engine = self.engines[pool_id]
        engine.alive = False
        engine.jobs.clear()

    def retire(self, pool_id: str) -> None:
        """Stop an engine and remove its file."""
        self.crash(pool_id)
        self.engines[pool_id].has_file = False

    def lose_power(self) -> None:
        """End every engine; all files remain."""
        for pool_id in self.engines:
            self.crash(pool_id)

    def revive(self) -> None:
        """Restart crashed engines, as a supervisor does."""
        for pool_id, engine in list(self.engines.items()):
            if engine.has_file and not engine.alive:
                self.start(pool_id, engine.slots, engine.models)

    def begin(self, pool_id: str, job: str) -> bool:
        """Start a job. Returns False when the engine is full or has ended."""
        engine = self.engines.get(pool_id)
        if engine is None or not engine.alive or len(engine.jobs) >= engine.slots:
            return False
        engine.jobs.add(job)
        return True

    def end(self, job: str) -> None:
        """End a job, on any engine."""
        for engine in self.engines.values():
            engine.jobs.discard(job)

    def ready(self) -> dict[str, tuple[int, int]]:
        """The pools that a coordinator should know as ready, with their free and total slots."""
        shown: dict[str, tuple[int, int]] = {}
        for engine in self.engines.values():
            if engine.has_file and engine.alive:
                shown[engine.pool_id] = (engine.slots - len(engine.jobs), engine.slots)
        return shown
