"""A base for handles of data in the cluster, on which an assigned attribute would be stored nowhere."""


class FixedAttributes:
    """Refuses to set public attributes, which no other handle of the data would have."""

    def __setattr__(self, name: str, value: object) -> None:
        if not name.startswith("_"):
            has_attrs = hasattr(type(self), "attrs")
            remedy = "use attrs[key] = value" if has_attrs else "keep it in a variable, or publish it with share()"
            raise AttributeError(
                f"{name!r} of a weft.{type(self).__name__} cannot be set, because the cluster would not store it; "
                f"{remedy}"
            )
        super().__setattr__(name, value)
