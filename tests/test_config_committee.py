"""Settings of committees."""

import pytest

from weft.config.committee import CommitteeSettings, read_committee_settings
from weft.model.errors import Misconfigured


def test_peers_are_separated_by_commas() -> None:
    assert read_committee_settings({}) == CommitteeSettings()
    found = read_committee_settings({"WEFT_PEERS": " a:1, http://b:2/ ,,a:1", "WEFT_RECEIPT_THRESHOLD": "2"})
    assert found == CommitteeSettings(peers=("http://a:1", "http://b:2"), threshold=2)


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("WEFT_PEERS", "ftp://a"),
        ("WEFT_PEERS", ",".join(f"h{number}:1" for number in range(64))),
        ("WEFT_RECEIPT_THRESHOLD", "two"),
    ],
)
def test_invalid_value_names_variable(variable: str, value: str) -> None:
    with pytest.raises(Misconfigured) as refused:
        read_committee_settings({variable: value})
    assert refused.value.variable == variable
