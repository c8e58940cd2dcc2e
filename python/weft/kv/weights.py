"""The name that tells one model's blocks from another's."""

from weft.model.errors import BadArgument


def weights_name(name: object, settings: str) -> str:
    """The `name` in an engine's `settings`. It is required, because no engine reports a hash of its weights."""
    if not isinstance(name, str) or not name:
        raise BadArgument(
            "the engine does not identify its weights, so it could load the KV cache of another model; add "
            f'"name": NAME to {settings}, with a different name for each revision, fine-tune, quantization and dtype'
        )
    return name
