"""The locations that tests load from and save to."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.process.arrays.locations import Bucket, Folder, s3_server

pytest.register_assert_rewrite("tests.process.arrays.differential")


@pytest.fixture(scope="package")
def s3_url() -> Iterator[str]:
    for module in ("moto", "s3fs"):
        pytest.importorskip(module, reason=f"`make test-arrays` installs {module}")
    with s3_server() as url:
        yield url


@pytest.fixture(params=["local", "bucket"])
def location(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    url = request.getfixturevalue("s3_url") if request.param == "bucket" else None
    cluster = request.getfixturevalue("pool").cluster
    return Folder(cluster, tmp_path) if url is None else Bucket(cluster, tmp_path, url)
