"""The cache against its source, with random calls, changes and failures. SEEDS sets the count, and SEED the first."""

import functools
import os
import random
import tempfile
from pathlib import Path

import pytest

import weft
from tests.process.conftest import Pool
from tests.process.datasets.differential.comparison import SETTLED_NS, Comparison
from tests.process.datasets.differential.sources import Archive, Bucket, Folder, Site
from weft.frontends.mount.obstacles import find_mount_obstacle

FIRST = int(os.environ.get("SEED") or 0)
SEEDS = range(FIRST, FIRST + int(os.environ.get("SEEDS") or (1 if os.environ.get("SEED") else 20)))
SOURCES = {
    "folder": (Folder, None, (0, 1, 2, 3, 4)),
    "site": (Site, "nginx", (5, 6)),
    "bucket": (Bucket, "s3", (7,)),
    "archive": (Archive, None, (8,)),
    "remote-archive": (Archive, "nginx", (9,)),
}
"""The class, the fixture of its server, and the last digits of its seeds."""

pytestmark = [pytest.mark.process, pytest.mark.timeout(300 + 10 * len(SEEDS))]


@pytest.mark.parametrize("name", [name for name, one in SOURCES.items() if any(seed % 10 in one[2] for seed in SEEDS)])
def test_cache_gives_what_the_source_gives(
    pool: Pool, name: str, tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind, fixture, digits = SOURCES[name]
    server = request.getfixturevalue(fixture) if fixture else None
    monkeypatch.setattr("weft.client.datasets.source._SETTLED_NS", SETTLED_NS)
    monkeypatch.setattr("weft.client.datasets.filesystem.connect", functools.cache(weft.connect))
    settings = {key: value for key, value in os.environ.items() if key.startswith("AWS_")}
    mounter = None if find_mount_obstacle() else pool.run("mounts_on_request", SETTLED_NS, **settings)
    cache, failures = pool.cluster.cache("datasets"), []
    hits_before = cache.stats().total.hits
    for seed in (seed for seed in SEEDS if seed % 10 in digits):
        with tempfile.TemporaryDirectory(dir=server.files if server else os.environ.get("SOURCE_FOLDER")) as folder:
            print(f"SEED={seed}")
            rng = random.Random(seed)
            try:
                Comparison(pool, kind(Path(folder), rng, server), rng, mounter, tmp_path).run()
            except AssertionError as error:
                print(f"differs: {error}")
                failures.append(seed)
    assert not failures, f"these seeds failed, as the output shows: {failures}"
    assert len(SEEDS) < 20 or cache.stats().total.hits > hits_before, "nothing was read from the cache"
