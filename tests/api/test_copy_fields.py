"""Copying fields between request bodies and records loses nothing and assumes no defaults."""

from typing import Any

import msgspec
import pytest

from weft.api.engine_nodes import GpuBody
from weft.api.fields import copy_fields
from weft.api.nodes import StatsBody
from weft.api.placement import WeightsBody, WorkloadBody
from weft.model.node import Gpu, NodeStats
from weft.model.scheduling import Weights, Workload

PAIRS = [
    (StatsBody, NodeStats),
    (GpuBody, Gpu),
    (WorkloadBody, Workload),
    (WeightsBody, Weights),
]


@pytest.mark.parametrize(("body", "record"), PAIRS)
def test_body_and_record_have_same_fields(body: type[msgspec.Struct], record: type[msgspec.Struct]) -> None:
    assert set(body.__struct_fields__) == set(record.__struct_fields__)
    values: dict[str, Any] = {name: number for number, name in enumerate(body.__struct_fields__)}
    record_value = copy_fields(body(**values), record)
    assert msgspec.structs.asdict(record_value) == values
    assert copy_fields(record_value, body) == body(**values)


def test_missing_field_is_an_error_despite_default() -> None:
    class Incomplete(msgspec.Struct, frozen=True, kw_only=True):
        cpu_req: float = 1.0

    with pytest.raises(AttributeError):
        copy_fields(Incomplete(), Workload)
