"""Runtimes that limit their own heap are recognized, unless the user has set the limit."""

import pytest

from weft.jobs.diagnostics.heap_limits import dask_overrides, find_runtime


@pytest.mark.parametrize(
    ("name", "words", "maps", "option"),
    [
        ("Java", "python3", "/usr/lib/jvm/libjvm.so", "JAVA_TOOL_OPTIONS=-Xmx4g"),
        ("Node.js", "node\nnode\nbuild.js", "", "--max_old_space_size=4096"),
        (".NET", "tool", "/opt/libcoreclr.so", "DOTNET_GCHeapHardLimit=0x10000000"),
        ("Go", "seqkit", "", "GOMEMLIMIT=4GiB"),
        ("Dask", "python3\nPYTHONHASHSEED=6640", "", "--memory-limit=0"),
        ("SPAdes", "python3\n/usr/bin/spades.py", "", "-m\n8"),
    ],
)
def test_runtime_is_named_until_its_option_is_set(name: str, words: str, maps: str, option: str) -> None:
    assert find_runtime(words, maps, is_go=name == "Go").name == name
    assert find_runtime(f"{words}\n{option}", maps, is_go=name == "Go") is None


def test_argument_is_not_taken_for_a_runtime() -> None:
    assert find_runtime("grep\ngrep\njava", "/usr/lib/libc.so.6", is_go=False) is None


def test_dask_variable_of_the_user_is_kept() -> None:
    prefix = "DASK_DISTRIBUTED__WORKER__MEMORY__"
    assert dask_overrides({f"{prefix}PAUSE": "0.9"}) == {f"{prefix}TERMINATE": "False"}
