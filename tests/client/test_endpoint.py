"""The secret of `weft.Endpoint()`."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import weft
from weft.client.transfers import uccl
from weft.dataplane import endpoint as dataplane
from weft.model.errors import BadArgument, WrongCluster


@pytest.mark.parametrize("made_by", [weft.connect, weft.Endpoint, uccl.Endpoint])
@pytest.mark.parametrize("empty", ["", b""])
def test_empty_secret_is_refused(
    made_by: Callable[..., Any], empty: str | bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WEFT_SECRET", "what would be found")
    with pytest.raises(BadArgument, match=r"secret is empty; pass "):
        made_by(secret=empty)


def test_low_level_endpoint_refuses_empty_secret() -> None:
    with pytest.raises(BadArgument, match="secret must not be empty; set WEFT_SECRET"):
        dataplane.Endpoint.listen(secret=b"")


def test_default_secret_is_shared_by_users_processes(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("WEFT_SECRET", raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))
    with weft.Endpoint(secret=None) as one, weft.Endpoint() as other, weft.Endpoint(secret="another") as foreign:
        assert one.connect(other.metadata).incarnation == other.incarnation
        with pytest.raises(WrongCluster):
            foreign.connect(other.address)
