"""A base for handles of data in the cluster, on which an assigned attribute would be stored nowhere."""


class FixedAttributes:
    """Refuses to set public attributes, such as h5py's `attrs`, which no other handle of the data would have."""

    def __setattr__(self, name: str, value: object) -> None:
        if not name.startswith("_"):
            raise AttributeError(
                f"{name!r} of a weft.{type(self).__name__} cannot be set, because the cluster would not store it; keep "
                "it in a variable, or publish it with share()"
            )
        super().__setattr__(name, value)
