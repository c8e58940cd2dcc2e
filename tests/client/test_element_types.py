"""Descriptions of dtypes are parsed while other code parses too."""

import ast
import gc
import io
import itertools
from functools import partial

import numpy as np
import pytest

from weft.client.formats.element_types import descr_of, dtype_of
from weft.client.formats.npy import read_header

RECORD = np.dtype([(f"field{number}", "f4") for number in range(20)])


def dtype_in_npy(content):
    return read_header(io.BytesIO(content))[2]


def npy_of(dtype):
    np.save(file := io.BytesIO(), np.zeros(1, dtype))
    return file.getvalue()


@pytest.mark.parametrize("parse", [partial(dtype_of, descr_of(RECORD)), partial(dtype_in_npy, npy_of(RECORD))])
def test_parser_may_be_entered_during_a_garbage_collection(parse):
    """Another thread does that if a finalizer releases the GIL. This fails without retries on CPython 3.11.7."""

    def parse_in_between(collections, chosen, *_):
        if next(collections) == chosen:
            ast.literal_eval("1")

    thresholds = gc.get_threshold()
    for chosen in range(100):
        gc.callbacks.append(callback := partial(parse_in_between, itertools.count(), chosen))
        gc.set_threshold(1, 1 << 20, 1 << 20)
        try:
            assert parse() == RECORD
        finally:
            gc.set_threshold(*thresholds)
            gc.callbacks.remove(callback)
