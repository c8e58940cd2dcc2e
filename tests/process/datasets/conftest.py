"""The servers that the tests of the dataset cache read from."""

import os
import shutil
from collections.abc import Iterator

import fsspec
import pytest

from tests.process.arrays.locations import s3_server
from tests.process.datasets.web_servers import Nginx, run_nginx
from weft.client.datasets import filesystem


@pytest.fixture(scope="package")
def nginx_program() -> str:
    pytest.importorskip("aiohttp", reason="`make test-all` installs it")
    return shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") or pytest.skip("needs nginx")


@pytest.fixture(scope="package")
def nginx(nginx_program: str) -> Iterator[Nginx]:
    with run_nginx(nginx_program) as server:
        yield server


@pytest.fixture(scope="module")
def s3(nginx_program: str) -> Iterator[Nginx]:
    """An S3 server with the bucket `data`. The environment points to it."""
    pytest.importorskip("moto", reason="`make test-datasets` installs it")
    s3fs = pytest.importorskip("s3fs", reason="`make test-datasets` installs it")
    with s3_server() as url, run_nginx(nginx_program, url) as proxy, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        settings = {"ENDPOINT_URL": proxy.url, "EC2_METADATA_DISABLED": "true", "MAX_ATTEMPTS": "1"}
        for name, value in (settings | {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy"}).items():
            patch.setenv(f"AWS_{name}", value)
        s3fs.S3FileSystem.clear_instance_cache()
        filesystem._dataset.cache_clear()
        fsspec.filesystem("s3").call_s3("create_bucket", Bucket="data")
        yield proxy
