"""What unfinished transfers have left in an object store."""


def leftovers_in(store):
    """Everything in the folder `incoming` of this directory, except the mark of its format."""
    return [path for path in (store / "incoming").iterdir() if path.name != "format-2"]
