"""A running program follows its machine to another address of the same coordinator."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from weft import config
from weft.api.client.remembered_url import RememberedUrlHttp
from weft.model.errors import Unreachable

OLD, NEW = "http://old:8080", "http://new:8080"


@pytest.mark.parametrize("is_same_cluster", [True, False])
def test_program_follows_only_within_its_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_same_cluster: bool
) -> None:
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))
    config.keep_secret(tmp_path, "first")
    config.store_machine(tmp_path, config.MachineSettings(coordinator=OLD))
    clients = {OLD: Mock(send=Mock(side_effect=Unreachable("gone"))), NEW: Mock(send=Mock(return_value="answer"))}
    http = RememberedUrlHttp(OLD, clients.__getitem__)
    config.keep_secret(tmp_path, "first" if is_same_cluster else "second")
    config.store_machine(tmp_path, config.MachineSettings(coordinator=NEW))
    with pytest.raises(Unreachable):
        http.send(Mock(), 1.0)
    if is_same_cluster:
        assert http.send(Mock(), 1.0) == "answer"
    else:
        with pytest.raises(Unreachable):
            http.send(Mock(), 1.0)
