"""The dataset cache in front of nginx, S3 and file systems that are layered on other files."""

import gzip
import io
import os
import secrets
import traceback
import zipfile
from pathlib import Path
from typing import Any

import fsspec
import numpy as np
import pytest

from tests.process.conftest import MIB, Pool, content_of
from tests.process.datasets.test_dataset_cache import cached
from tests.process.datasets.web_servers import FAILURES, Nginx
from weft.client.datasets.source import warn_once

pytestmark = pytest.mark.process

CONTENT = content_of(9 * MIB)


def publish(nginx: Nginx, content: bytes, name: str = "", modified_s: float = 1e9) -> str:
    (new := nginx.files / "new").write_bytes(content)
    os.utime(new, (0, modified_s))
    (path := nginx.files / (name := name or secrets.token_hex(8))).parent.mkdir(exist_ok=True)
    new.replace(path)
    return name


def http(pool: Pool, **options: Any) -> Any:
    return cached(pool, target_protocol="http", **options)


@pytest.mark.parametrize("immutable", [False, True])
@pytest.mark.parametrize("status", FAILURES)
def test_failure_is_no_missing_chunk(pool: Pool, nginx: Nginx, status: int, immutable: bool) -> None:
    name, system = publish(nginx, b"chunk"), http(pool, immutable=immutable)
    chunks = system.get_mapper(f"{nginx.url}/plain")
    for call in (chunks.get, chunks.__contains__, lambda name: system.open(f"{chunks.root}/{name}", headers={})):
        with nginx.failing(status), pytest.raises(OSError, match=name) as raised:
            call(name)
        assert not isinstance(raised.value, FileNotFoundError)
    assert (chunks.get(name), chunks.get("none")) == (b"chunk", None)


@pytest.mark.parametrize("variant", ["no-etag", "no-ranges"])
def test_file_is_sent_once(pool: Pool, nginx: Nginx, variant: str) -> None:
    read, warmed = (f"{nginx.url}/{variant}/{publish(nginx, CONTENT)}" for _ in range(2))
    pool.cluster.cache("datasets").clear()
    before = nginx.sent_bytes()
    assert "read 1 file" in pool.command("cache", "warm", warmed).stdout
    assert all(http(pool).cat(url) == CONTENT for url in (read, read, warmed))
    assert nginx.sent_bytes() - before == 2 * len(CONTENT)


def test_open_url_does_not_mix_versions(pool: Pool, nginx: Nginx) -> None:
    with http(pool).open(f"{nginx.url}/no-etag/{(name := publish(nginx, CONTENT))}") as file:
        file.read(10)
        publish(nginx, CONTENT[::-1], name, 1e9 + 1)
        with pytest.raises(OSError, match="overwritten"):
            file.read()


def test_two_versions_of_one_second_stay_apart(pool: Pool, nginx: Nginx, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.client.datasets.source._SETTLED_NS", 2**62)
    with http(pool).open(url := f"{nginx.url}/plain/{(name := publish(nginx, CONTENT))}") as file:
        first = file.read(10)
        publish(nginx, CONTENT[::-1], name)
        assert (first + file.read() == CONTENT, http(pool).cat(url) == CONTENT[::-1]) == (True, True)


@pytest.mark.parametrize("variant", ["no-validator", "no-size", "gzip"])
def test_uncacheable_url_is_read_through_with_a_warning(
    pool: Pool, nginx: Nginx, variant: str, caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()
    for content in (b"old", b"new"):
        publish(nginx, gzip.compress(content), f"{publish(nginx, content, variant)}.gz")
        with http(pool).open(f"{nginx.url}/{variant}/{variant}") as file:
            assert file.read() == content
    assert caplog.text.count("not cached") == 1


def test_headers_select_the_content(pool: Pool, nginx: Nginx) -> None:
    for tenant in ("ada", "bob"):
        publish(nginx, tenant.encode(), f"{tenant}/file")
        url, options = f"{nginx.url}/tenant/file", {"headers": {"Tenant": tenant}}
        assert http(pool, target_options=options).cat(url) == http(pool).cat(url, **options) == tenant.encode()


def test_index_page_is_a_folder(pool: Pool, nginx: Nginx) -> None:
    urls = [f"{nginx.url}/plain/{publish(nginx, b'n', f'set/{number}.csv')}" for number in range(3)]
    assert http(pool).glob(f"{nginx.url}/plain/set/*.csv") == urls
    assert "read 3 files" in pool.command("cache", "warm", f"{nginx.url}/plain/set/").stdout


def test_load_needs_no_ranges_and_passes_a_query_to_shards(pool: Pool, nginx: Nginx) -> None:
    from safetensors.numpy import save

    np.save(file := io.BytesIO(), np.arange(MIB))
    assert pool.cluster.load(f"{nginx.url}/no-ranges/{publish(nginx, file.getvalue(), 'x.npy')}")[-1] == MIB - 1
    publish(nginx, save({"w": np.ones(1)}), "s.safetensors")
    index = publish(nginx, b'{"weight_map": {"w": "s.safetensors"}}', "m.safetensors.index.json")
    assert list(pool.cluster.load(f"{nginx.url}/signed/{index}?sig=hunter2", "model").open(copy=True)) == ["w"]


def test_signed_url_is_read_and_never_shown(pool: Pool, nginx: Nginx) -> None:
    system, url = http(pool), f"{nginx.url}/signed/{publish(nginx, b'content')}?sig=hunter2"
    assert system.cat(url) == b"content"
    for bad in (f"{url}-expired", url.replace("?", "-none?"), f"{url}-expired".replace("//", "//ada:hunter2@")):
        for call in (system.cat, system.open, system.info, system.ls, system.rm):
            with pytest.raises(OSError, match="signed") as raised:
                call(bad)
            assert "hunter2" not in "".join([repr(raised.value), *traceback.format_exception(raised.value)])
        message = pool.command("cache", "warm", bad).stderr
        assert ("cannot read" in message, "hunter2" in message) == (True, False)


@pytest.mark.parametrize("immutable", [False, True])
def test_odd_keys_are_listed_and_read(pool: Pool, s3: Nginx, immutable: bool) -> None:
    objects = {f"data/odd/{key}": key.encode() for key in ("train", "train/a", "test/b", "test//c")}
    fsspec.filesystem("s3").pipe(objects)
    system = cached(pool, target_protocol="s3", immutable=immutable, fo="data/odd")
    assert (system.cat(system.find("data/odd")), system.isdir("data/odd/train")) == (objects, True)
    assert "read 2 files" in pool.command("cache", "warm", "s3://data/odd").stdout


@pytest.mark.parametrize("immutable", [False, True])
def test_earlier_version_of_an_object_is_read(pool: Pool, s3: Nginx, immutable: bool) -> None:
    call, bucket = fsspec.filesystem("s3").call_s3, secrets.token_hex(8)
    call("create_bucket", Bucket=bucket)
    call("put_bucket_versioning", Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    contents = [gzip.compress(text) for text in (b"the older text", b"new")]
    old, _ = (call("put_object", Bucket=bucket, Key="key", Body=content)["VersionId"] for content in contents)
    system = cached(pool, target_protocol="s3", target_options={"version_aware": True}, immutable=immutable, fo=bucket)
    assert system.cat_file(path := f"{bucket}/key") == contents[1]
    assert system.cat_file(path, version_id=old) == system.cat_file(f"{path}?versionId={old}") == contents[0]
    assert system.read_text(path, version_id=old, compression="gzip") == "the older text"


def test_replaced_archive_is_read_again(pool: Pool, tmp_path: Path) -> None:
    system = None
    for content in (b"old", b"new"):
        with zipfile.ZipFile(tmp_path / "new", "w") as archive:
            archive.writestr(zipfile.ZipInfo("file"), content)
        (tmp_path / "new").replace(tmp_path / "set.zip")
        system = system or cached(pool, target_protocol="zip", target_options={"fo": f"{tmp_path}/set.zip"})
        assert system.cat_file("file") == system.cat_file("file", refresh=True) == content


def test_layered_source_is_read_through(pool: Pool, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    for content in (b"old", b"new"):
        (tmp_path / "file").write_bytes(content)
        references = fsspec.filesystem("reference", fo={"chunk": [f"file://{tmp_path}/file", 0, 3]})
        assert cached(pool, fs=references, immutable=True).get_mapper("")["chunk"] == content
    assert "reference does not report changes" in caplog.text
    options = {"url": pool.url, "secret": pool.secret}
    assert fsspec.url_to_fs(f"dir::weftcache::file://{tmp_path}", weftcache=options)[0].cat("file") == b"new"
