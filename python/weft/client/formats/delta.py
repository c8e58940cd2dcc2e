"""Delta Lake tables. `deltalake` reads the log, and the parts are then read like any others, in bounded memory."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import unquote

import pyarrow as pa

from weft.client.formats.location import Files, Location
from weft.client.formats.table_logs import DELTA_LOG
from weft.client.formats.tables import TableSource, read_declared

_REMEDY = "read it with its own library, and pass it to share()"


def read_delta(folder: Location, files: Files) -> TableSource:
    """The current version of the table that has these files. Raises ValueError."""
    try:
        from deltalake import DeltaTable
        from deltalake.exceptions import DeltaError
    except ModuleNotFoundError:
        raise ValueError("a Delta Lake table needs deltalake; run `pip install 'weft-memory[delta]'`") from None
    with _local_log(folder, files) as root:
        try:
            table = DeltaTable(root)
            # This refuses features with which the parts alone do not give the rows, such as deletion vectors.
            schema = table.to_pyarrow_dataset().schema
            added = pa.table(table.get_add_actions(flatten=True)).sort_by("path")
            partition_names = table.metadata().partition_columns
        except DeltaError as error:
            raise ValueError(f"deltalake cannot read it ({error}); {_REMEDY}") from None
    names = list(map(unquote, added["path"].to_pylist()))
    if missing := set(names) - files.keys():
        raise ValueError(f"the Delta Lake table needs {min(missing)}, which is not in its folder; {_REMEDY}")
    keys = {name: added[f"partition.{name}"].combine_chunks() for name in partition_names if names}
    return read_declared({name: files[name] for name in names}, schema, keys)


@contextmanager
def _local_log(folder: Location, files: Files) -> Iterator[Path]:
    """A local folder with the table's log. `deltalake` knows neither fsspec's protocols nor their options."""
    if folder.filesystem is None:
        yield Path(folder.path)
        return
    with tempfile.TemporaryDirectory() as root:
        for name, location in files.items():
            if name.startswith(f"{DELTA_LOG}/") and ".." not in Path(name).parts:
                (copy := Path(root, name)).parent.mkdir(parents=True, exist_ok=True)
                with location.open() as file, copy.open("wb") as target:
                    shutil.copyfileobj(file, target)
        yield Path(root)
