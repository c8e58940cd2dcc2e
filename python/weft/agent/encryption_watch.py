"""Says when the cluster turns encryption off, and stores the setting for this machine's programs and its next start."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from weft import config
from weft.dataplane.encryption import requires_encryption

_CHECK_S: Final = 0.25


async def watch_encryption(env: Mapping[str, str], remark: Callable[[str], None], *, is_remembered: bool) -> None:
    """Follow what the node's requests have learned, until cancelled. `is_remembered` means that `weft up` runs it."""
    while (secret := config.find_secret(env)) is None:  # noqa: ASYNC110 - another process creates the file.
        await asyncio.sleep(_CHECK_S)
    was_on = config.is_encrypted(env, secret)
    while True:
        await asyncio.sleep(_CHECK_S)
        if (is_on := requires_encryption(secret)) == was_on:
            continue
        was_on = is_on
        if not is_on:
            remark("the cluster has turned encryption off")
        if is_remembered:
            directory = config.data_directory(env)
            # On the coordinator's machine the file is the setting itself, and may have changed again.
            if (machine := config.read_machine(directory)) is not None and machine.coordinator is not None:
                config.store_encryption(directory, secret, is_on=is_on)
