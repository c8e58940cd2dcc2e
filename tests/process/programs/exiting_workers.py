"""Workers of several kinds fill a region each, and exit without detaching it. Prints those whose writes are stored."""

import multiprocessing
import os
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import weft

memory: weft.Attachment


def attach(name: str) -> None:
    global memory
    memory = weft.connect().region(name).attach("exclusive")


def write() -> None:
    memory.write(0, b"written")


def both(name: str) -> None:
    attach(name)
    write()


def write_and_stay(written: Path) -> None:
    write()
    written.touch()
    time.sleep(60)


def process(name: str, method: str) -> None:
    worker = multiprocessing.get_context(method).Process(target=both, args=(name,))
    worker.start()
    worker.join()
    assert worker.exitcode == 0


def executor(name: str, method: str) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context(method), attach, (name,)) as workers:
        workers.submit(write).result()


def pool(name: str, method: str) -> None:
    with multiprocessing.get_context(method).Pool(1, attach, (name,)) as workers:
        workers.apply(write)


def busy_pool(name: str, method: str) -> None:
    written = Path(tempfile.gettempdir(), f"{name}-{os.getpid()}")
    with multiprocessing.get_context(method).Pool(1, attach, (name,)) as workers:
        workers.apply_async(write_and_stay, (written,))
        while not written.exists():
            time.sleep(0.01)
    written.unlink()


def bare_fork(name: str, status: str) -> None:
    if not (child := os.fork()):
        both(name)
        os._exit(int(status))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == int(status)


if __name__ == "__main__":
    with weft.connect() as cluster:
        for work, how in (
            *((process, "fork"), (process, "forkserver"), (executor, "fork"), (pool, "fork"), (pool, "spawn")),
            *((busy_pool, "fork"), (bare_fork, "0"), (bare_fork, "3")),
        ):
            region = cluster.region(f"{work.__name__}-{how}", size="2MiB").wait_ready()
            work(region.name, how)
            with region.seal().attach("read") as result:
                if result.read(0, 7) == b"written":
                    print("stored", region.name)
