"""The jobs: their commands, and what each needs first."""

import shutil
import subprocess
from pathlib import Path

from harness.unavailable import Unavailable

THREADS = "8"
THREAD_SETTINGS = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "POLARS_MAX_THREADS"), THREADS)
ANALYTICS = ("lightgbm", "sklearn", "duckdb", "pandas", "polars")
"""The jobs whose geometric mean is reported."""
VARIED_JOBS = ("sparse", "images", "records", "signals", "words")
"""Other kinds of data, on which the pager was tuned too."""
UNTUNED_JOBS = ("heat", "points", "genotypes")
"""The pager was not tuned on these."""
HOT_SET_JOBS = ("sqlite3", "hash-join", "hot-runs", "hot-drift")
"""Under `weft run`, these may take at most twice the faults of kernel swap."""
FITTING_JOBS = ("processes", "files")
"""These get far more memory than they need, so their ratio is the cost of `weft run` without paging."""
JOBS = (*ANALYTICS, *VARIED_JOBS, *UNTUNED_JOBS, "faiss", "minimap2", "fill-scan", *HOT_SET_JOBS, *FITTING_JOBS)
OTHER_JOBS = ("mclapply", "samtools", "ipykernel")
"""These run only if they are selected."""
SMALL_JOBS = ("sort", "tables", "objects", "redis", "frames", "hashes", "noise", "walk")
"""The jobs of `suites.py`, with about 100 MiB each. Their times exclude the start and exit of `weft run`."""
STATIC_JOBS = ("walk",)
"""No library can be loaded into these."""

_SOURCES = Path(__file__).absolute().parent / "programs"
_PREPARE_S = 300


def prepare(job: str, folder: Path, python: str, scale: float) -> list[str]:
    """Create in `folder` what a job needs, and return its command. Raises Unavailable."""
    if job in SMALL_JOBS:
        return _prepare_small(job, folder, python, scale)
    if job in ("fill-scan", "hash-join"):
        _step(folder, "cc", "-O2", "-Wall", "-Werror", str(_SOURCES / f"{job.replace('-', '_')}.c"), "-o", job)
        return [f"./{job}", str(scale)]
    if job in ("hot-runs", "hot-drift"):
        _step(folder, "cc", "-O2", "-Wall", "-Werror", str(_SOURCES / "hot_shapes.c"), "-o", "hot_shapes")
        return ["./hot_shapes", job.removeprefix("hot-"), str(scale)]
    if job == "processes":
        return ["sh", "-c", f"for i in $(seq {round(10_000 * scale)}); do /bin/true; done"]
    if job == "files":
        for number in range(round(30_000 * scale)):
            (parent := folder / "tree" / str(number // 500)).mkdir(parents=True, exist_ok=True)
            (parent / str(number)).write_bytes(bytes(3_000))
        return [python, str(_SOURCES / "small_files.py")]
    if job == "mclapply":
        _step(folder, "Rscript", "--version")
        return ["Rscript", str(_SOURCES / "mclapply.R"), str(scale)]
    if job == "samtools":
        _step(folder, "samtools", "--version-only")
        _step(folder, "env", f"OMP_NUM_THREADS={THREADS}", python, str(_SOURCES / "alignments.py"), str(scale))
        return ["samtools", "sort", "--no-PG", "-@", THREADS, "-m", "1G", "-O", "sam", "alignments.sam"]
    if job == "minimap2":
        if shutil.which("minimap2") is None:
            raise Unavailable("minimap2 is not installed")
        _step(folder, "env", f"OMP_NUM_THREADS={THREADS}", python, str(_SOURCES / "sequences.py"), str(scale))
        return ["minimap2", "-t", THREADS, "-x", "map-ont", "reference.fa", "reads.fa"]
    # This also brings the package's files into the page cache before the first timed run.
    _step(folder, python, "-c", "import scipy" if job in VARIED_JOBS + UNTUNED_JOBS else f"import {job}")
    return [python, str(_SOURCES / f"{job}_job.py"), str(scale)]


def _prepare_small(job: str, folder: Path, python: str, scale: float) -> list[str]:
    percent = str(max(1, round(100 * scale)))
    if job == "sort":
        with (folder / "lines").open("w") as file:
            file.writelines(f"{line * 2_654_435_761 % 2**32:08x} {line}\n" for line in range(int(2_000_000 * scale)))
        return ["env", "LC_ALL=C", "sort", "--buffer-size=200M", "lines"]
    if job == "redis":
        _step(folder, "redis-benchmark", "--version")
        return ["sh", str(_SOURCES / "server.sh"), percent]
    if job in ("hashes", "noise"):
        _step(folder, "cc", "-O2", "-pthread", f"-DPERCENT={percent}", str(_SOURCES / f"{job}.c"), "-o", job)
        return [f"./{job}"]
    if job == "walk":
        _step(folder, "go", "build", "-o", job, str(_SOURCES / "walk.go"))
        return [f"./{job}"]
    if job == "frames":
        _step(folder, python, "-c", "import pandas")
    return [python, str(_SOURCES / f"{job}.py"), str(scale)]


def _step(folder: Path, *command: str) -> None:
    try:
        subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True, timeout=_PREPARE_S)
    except FileNotFoundError as error:
        raise Unavailable(f"{command[0]} is not installed") from error
    except subprocess.CalledProcessError as error:
        raise Unavailable(error.stderr.strip().rpartition("\n")[2]) from error
