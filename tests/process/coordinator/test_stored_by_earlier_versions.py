"""Opens what earlier versions stored: a journal with its snapshot, objects, and the blobs of a witness.

Each archive in tests/data was written by processes of the commit that it is named for, which were then killed.

`answers.json` has the last answers of its coordinator, and `saved/` the files of `programs/written_for_*.py`.
"""

import asyncio
import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import msgspec
import pytest

import weft
from tests.agent.test_store import BLOCKS, SMALL, keep
from tests.coordinator.test_catching_up import read_log
from tests.process.conftest import Pool
from tests.process.ledger.test_witnesses import blobs_of, emergency_layer, run_with_http, start_witness
from tests.process.object_cluster import ObjectCluster, object_cluster, start_coordinator
from tests.process.releases import package_of
from weft.agent.objects.store import Store
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.ledger.core.replay import follow
from weft.ledger.core.snapshot import restore
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.publisher_key import PublisherKey
from weft.model.batch import AUTHENTICATED_FORMAT
from weft.model.keyring import Keyring
from weft.model.object import CHUNK_BYTES
from weft.runtime.http import HttpxHttp

pytestmark = pytest.mark.process

DATA = Path(__file__).parents[2] / "data"
ARCHIVES = sorted(DATA.glob("*.tar.xz"))
SECRET = "5ec2e7" * 8


def extract(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as stored:
        stored.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none.
        stored.extractall(folder)


def described(regions):
    return [[one.get(key) for key in ("name", "size_bytes", "sealed", "array", "alias")] for one in regions]


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.partition(".")[0])
def test_data_of_earlier_version_opens(archive: Path, tmp_path: Path) -> None:
    extract(archive, tmp_path)
    answers = json.loads((tmp_path / "answers.json").read_text())
    with Crew({"WEFT_SECRET": SECRET}, without=OWN_SETTINGS) as crew:
        for path in (tmp_path / "coordinator").iterdir():
            path.rename(crew.folder / path.name)
        (crew.folder / "objects").mkdir()
        (tmp_path / "objects").rename(crew.folder / "objects" / "ada")
        coordinator, url = start_coordinator(crew)
        with weft.connect(url, secret=SECRET, holder="tests") as cluster:
            assert cluster.describe().cluster_id == answers["/cluster"]["cluster_id"]
            assert {node.node_id for node in cluster.describe().members} == {
                node["node_id"] for node in answers["/cluster"]["members"]
            }
            listed = msgspec.to_builtins(cluster.ask(cluster.coordinator.regions()).regions)
            assert [one.get("replicas") for one in listed] == [
                one.get("replicas") for one in answers["/regions"]["regions"]
            ]
            assert described(json.loads(json.dumps(listed))) == described(answers["/regions"]["regions"])
            ObjectCluster(crew, coordinator, url, cluster).start("ada")
            for known in answers["/objects"]["objects"]:
                assert len(cluster.get(known["hash"])) == known["size"], "an object has another size"
            names = [[info.name, info.hash, info.size] for info in cluster.names()]
            assert names == answers.get("/names", [])
            assert [[cache.name, cache.size_bytes] for cache in cluster.caches()] == answers.get("/caches", [])

        async def read(http: HttpxHttp) -> None:
            assert await blobs_of(emergency_layer(http, witness)) == [b"a blob", b"another blob"]

        _, witness = start_witness(crew, "emergency", tmp_path / "witness")
        run_with_http(read)


def test_authenticated_journal_with_ranges_replays_to_the_same_state(tmp_path: Path) -> None:
    extract(DATA / "02a88b3b.tar.xz", tmp_path)
    before = json.loads((tmp_path / "answers.json").read_text())["/state"]
    state = State()
    for sealed in asyncio.run(read_log(tmp_path / "coordinator")):
        assert sealed.batch.format == AUTHENTICATED_FORMAT
        state.merge(follow(state, sealed))
    assert (state.marks.position, state_digest(state).hex()) == (before["position"], before["state_digest"])
    assert len(state.ranges) == 1


@pytest.mark.parametrize("uses_snapshot", [False, True])
def test_resized_and_repaired_arrays_replay_to_the_same_state(tmp_path: Path, uses_snapshot: bool) -> None:
    extract(DATA / "3f7e9054.tar.xz", tmp_path)
    before = json.loads((tmp_path / "answers.json").read_text())["/state"]
    snapshots = SnapshotFolder(tmp_path / "coordinator" / "snapshots", PublisherKey(Keyring((SECRET.encode(),))))
    state = restore(snapshots.read(before["snapshot"])) if uses_snapshot else State()
    assert ("deleted" in state.region_ids) == uses_snapshot
    for sealed in asyncio.run(read_log(tmp_path / "coordinator"))[state.marks.position :]:
        state.merge(follow(state, sealed))
    assert (state.marks.position, state_digest(state).hex()) == (before["position"], before["state_digest"])
    arrays = {region.alias or region.name: region for region in state.regions.values()}
    assert {name: (one.array.rows, dict(one.attributes)) for name, one in arrays.items()} == {
        "grown": (1210, {"axes": '["step","feature"]'}),
        "shrunk": (7, {}),
        "repaired": (1000, {"unit": '"m"'}),
        "small": (3, {"unit": '"s"', "fill": "NaN"}),
    }
    assert arrays["repaired"].rows.lost == ((714, 953),)
    assert [arrays[name].reserved_bytes for name in ("grown", "shrunk", "small")] == [12 << 20, 2 << 20, 8 << 10]


def test_files_saved_by_02248c6c_load(pool: Pool, tmp_path: Path) -> None:
    extract(DATA / "02248c6c.tar.xz", tmp_path)
    half, model, sales = (pool.cluster.load(path, tensors="numpy") for path in sorted((tmp_path / "saved").iterdir()))
    assert (half.dtype.name, half[2].tolist()) == ("bfloat16", [8, 9, 10, 11])
    assert {name: one.sum() for name, one in model.open(copy=True).items()} == {"embed.weight": 66, "head.weight": 66}
    assert sales.open(copy=True).to_pydict() == {"n": [1, 2], "month": [1, 12]}


def test_program_written_for_02248c6c_runs(pool: Pool, tmp_path: Path) -> None:
    program = pool.run("written_for_02248c6c", tmp_path)
    status = program.wait(100)
    for cache in pool.cluster.caches():
        pool.command("cache", "delete", cache.name)
    assert (status, program.lines) == (0, ["right"])


_STORE_OBJECT = """
import hashlib, pathlib, sys
from weft.agent.objects.store import CHUNK_BYTES, Store
content = memoryview(sys.stdin.buffer.read())
with Store(pathlib.Path(sys.argv[1])).begin(hashlib.sha256(content).hexdigest(), len(content)) as draft:
    for start in range(0, len(content), CHUNK_BYTES):
        draft.append(content[start : start + CHUNK_BYTES])
    draft.commit()
"""


def test_large_object_of_0_5_is_read_whole_and_in_parts(tmp_path: Path) -> None:
    content = os.urandom(CHUNK_BYTES + 200_000)
    environment = {**os.environ, "PYTHONPATH": str(package_of("02a88b3b", tmp_path))}
    with object_cluster() as pool:
        program = [sys.executable, "-c", _STORE_OBJECT, str(pool.store_of("ada"))]
        subprocess.run(program, input=content, env=environment, check=True, timeout=60)
        pool.start("ada")
        object_hash = pool.cluster.put(content)
        assert pool.file_of("ada", object_hash).with_suffix(".chunks").stat().st_size == 64, "it was stored again"
        assert pool.cluster.get(object_hash) == content
        with pool.cluster.open(object_hash) as file:
            for offset in (CHUNK_BYTES + 199_000, 100_000, CHUNK_BYTES - 10):
                file.seek(offset)
                assert file.read(4_096) == content[offset : offset + 4_096]
        with pool.cluster.open(object_hash) as file:
            assert file.read() == content


def test_0_5_refuses_a_store_once_it_has_objects_in_the_new_format(tmp_path: Path) -> None:
    directory = tmp_path / "store"
    environment = {**os.environ, "PYTHONPATH": str(package_of("02a88b3b", tmp_path))}
    program = [sys.executable, "-c", _STORE_OBJECT, str(directory)]
    Store(directory).close()
    subprocess.run(program, input=b"earlier", env=environment, check=True, timeout=60)
    with Store(directory) as store:
        keep(store, SMALL)
        keep(store, BLOCKS)
    for _ in range(2):
        earlier = subprocess.run(program, input=b"later", env=environment, capture_output=True, check=False, timeout=60)
        with Store(directory) as store:
            assert len(store.hashes()) == 3
            for object_hash in store.hashes():
                store.check(object_hash)
        assert b"could not list its contents: Is a directory" in earlier.stderr
