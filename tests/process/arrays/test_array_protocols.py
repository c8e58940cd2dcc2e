"""Every operator, protocol and attribute of `ndarray`, on an `Array`: NumPy's result, or an error that names `x[:]`."""

import copy
import operator
import pickle
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

import weft
from tests.process.conftest import Pool

pytestmark = pytest.mark.process

Use = Callable[[Any], Any]

CONTENTS = [
    np.array([[0, 1], [2, 3]]),
    np.array([1.5, 0, np.nan]),
    np.array([0]),
    np.array(2),
    np.zeros((0, 2), bool),
    np.array(["a", "b"]),
    np.array([(1, 2.0), (0, 0.0)], "i4,f4"),
]
OPERANDS = [2, 0.5, None, "a", [1, 2], np.int64(2), np.array([[1, 0], [2, 2]])]
OF_THE_HANDLE = {
    "resize",  # It follows zarr; see test_growth.py.
    *("__class__", "__class_getitem__", "__dir__", "__doc__", "__getattribute__", "__init__", "__init_subclass__"),
    *("__new__", "__subclasshook__", "__delattr__", "__sizeof__", "__module__", "__repr__", "__str__"),
    # The last test has these.
    *("__hash__", "__copy__", "__deepcopy__", "__getstate__", "__reduce__", "__reduce_ex__"),
}
SPECIAL: dict[str, list[Use]] = {
    "__array__": [np.asarray, lambda x: np.array(x, copy=False), lambda x: np.array([x, x])],
    "__array_function__": [np.sum, np.sort, lambda x: np.concatenate([x, x]), lambda x: np.where(x, 1, 2)],
    "__array_ufunc__": [
        *(np.negative, np.add.reduce, lambda x: np.add(x, 1, out=x), lambda x: np.add.at(x, 0, 1)),
        lambda x: np.add(1, 1, out=np.zeros(x.shape), where=x),
    ],
    "__bool__": [bool],
    "__contains__": [lambda x, one=one: one in x for one in OPERANDS],
    "__delitem__": [lambda x: operator.delitem(x, 0)],
    "__format__": [lambda x: format(x, ".1f")],
    "__getitem__": [lambda x: x[x != 0], lambda x: x[x], lambda x: list(reversed(x))],
    "__index__": [operator.index, lambda x: np.arange(9)[x] if x.size else None],
    "__iter__": [list, bytes],
    "__len__": [len],
    "__setitem__": [lambda x: operator.setitem(x, x != 0, 9), lambda x: operator.setitem(x, x == 0, 9)],
    "__setattr__": [lambda x, name=name: setattr(x, name, 7) for name in ("flat", "real", "imag")],
    **{
        name: [operator.methodcaller(name), operator.methodcaller(name, 0)]
        for name in ("all", "any", "argmax", "argmin", "max", "mean", "min", "std", "sum", "var")
    },
    **{f"__{kind.__name__}__": [kind] for kind in (int, float, complex)},
}


def uses_of(name: str) -> Iterator[Use]:
    """Expressions that use an attribute of `ndarray`. Operators are found by their names."""
    functions = {**vars(operator), "__divmod__": divmod}
    if name in SPECIAL:
        yield from SPECIAL[name]
    elif name in ("__abs__", "__invert__", "__neg__", "__pos__"):
        yield functions[name]
    elif name in functions:
        yield lambda x: functions[name](x, x)
        yield from (lambda x, one=one: functions[name](x, one) for one in OPERANDS)
    elif (forward := name.replace("__r", "__", 1)) in functions:
        yield from (lambda x, one=one: functions[forward](one, x) for one in OPERANDS if not isinstance(one, str))
    else:
        yield operator.attrgetter(name)


def outcome(use: Use, x: Any) -> Any:
    try:
        with warnings.catch_warnings(action="ignore"):
            result = use(x)
    except Exception as error:
        return error
    return "itself" if result is x else repr(result)


@pytest.mark.parametrize("content", CONTENTS, ids=lambda content: f"{content.dtype}{content.shape}")
def test_everything_of_an_ndarray_gives_its_result_or_names_the_remedy(pool: Pool, content: np.ndarray) -> None:
    x = pool.cluster.array("x", content.shape, content.dtype)
    wrong = []
    for name in sorted(set(dir(np.ndarray)) - OF_THE_HANDLE):
        for number, use in enumerate(uses_of(name)):
            x[...] = local = content.copy()
            found, expected = outcome(use, x), outcome(use, local)
            if isinstance(found, Exception):
                is_right = "x[:]" in str(found) or (isinstance(expected, Exception) and type(found) is type(expected))
                local = content
            else:
                # Some functions of NumPy return their argument where a copy is as good.
                is_right = found == expected or (name == "__array__" and found == repr(local))
            if not is_right or x[...].tobytes() != local.tobytes():
                wrong.append(f"{name} {number}: {found!r} and {x[...]!r}, not {expected!r} and {local!r}")
    assert wrong == []


def test_comparisons_select_elements(pool: Pool) -> None:
    x, labels = pool.cluster.array("x", 4, int), pool.cluster.array("labels", 4, int)
    x[:], labels[:] = [0, 5, 0, 6], [2, 2, 1, 0]
    x[x != 0] = 9
    x += np.arange(4)
    assert pool.cluster.array("x")[:].tolist() == [0, 10, 2, 12]
    assert x[labels == 2].tolist() == [0, 10]


@pytest.mark.parametrize(
    "statement",
    [
        *("x[1][2] = 9", "x[1][2] += 9", "x[1:3][:] = 9", "a, x[1][\n2] = 1, 9", "x[1].flat[0] = 9", "x[1].real = 9"),
        *("x[:].sort()", "x[1].fill(9)"),
    ],
)
def test_write_to_a_temporary_copy_raises(pool: Pool, statement: str) -> None:
    with pytest.raises(TypeError, match="would change a temporary copy, not array 'x'"):
        exec(statement, {"x": pool.cluster.array("x", (4, 4))})


@pytest.mark.parametrize(
    "statement", ["np.asarray(x)[0] = 9", "np.asarray(x)[:] += 1", "np.asarray(x).fill(9)", "np.ma.put(x, [0], 9)"]
)
def test_write_to_a_converted_copy_raises(pool: Pool, statement: str) -> None:
    x, code = pool.cluster.array("x", (4, 4)), compile(statement, "program.py", "exec")
    # Python optimizes code that has run often.
    for _ in range(50):
        with pytest.raises(TypeError, match="would change a temporary copy, not array 'x'"):
            exec(code, {"np": np, "x": x})


def test_other_statements_are_allowed(pool: Pool) -> None:
    x, local = pool.cluster.array("x", (4, 4), int), np.zeros((4, 4))
    x[1] += 1
    x[0] = x[1][2]
    x[x[0][0], 3] = 5
    local[x[0]][0] = local[0][x[0, 0]] = x[1].sum()
    local[:] = np.arange(9)[x] + np.sort(x) + np.asarray(x)[0]
    row = x[1]
    row[0] = 9
    row.sort()
    assert type(row) is np.ndarray
    assert x[:2].tolist() == [[1, 1, 1, 1], [1, 1, 1, 5]]


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_copy_is_a_backup(pool: Pool, duplicate: Callable[[Any], Any]) -> None:
    backup = duplicate(x := pool.cluster.array("x", data=[1, 2, 3]))
    x[:] = 0
    x[:] = backup
    assert x[:].tolist() == [1, 2, 3]


def test_attribute_that_would_not_be_stored_is_refused(pool: Pool) -> None:
    x = pool.cluster.array("x", 3)
    pool.cluster.share("value", [1])
    for handle in (x, x.region, pool.cluster.shared_values()["value"]):
        with pytest.raises(AttributeError, match=r"'attrs' of a weft\.\w+ cannot be set"):
            handle.attrs = {"unit": "m"}


def test_handle_can_be_pickled_hashed_and_formatted(pool: Pool) -> None:
    x = pool.cluster.array("x", 3)
    assert isinstance(pickle.loads(pickle.dumps(x)), weft.Array)
    assert {x: 1}[x] == 1
    assert f"{x}" == repr(x)


@pytest.mark.parametrize("function", [operator.eq, operator.iadd, np.add])
def test_handle_that_is_both_operands_is_read_once(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, function: Callable[[Any, Any], Any]
) -> None:
    x, read = pool.cluster.array("x", 3), weft.Array.__getitem__
    indices: list[Any] = []

    def counted(self: weft.Array, index: Any) -> Any:
        indices.append(index)
        return read(self, index)

    monkeypatch.setattr(weft.Array, "__getitem__", counted)
    function(x, x)
    assert indices == [...]
