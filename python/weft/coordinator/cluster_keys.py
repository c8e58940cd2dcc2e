"""What a coordinator derives from the cluster's secret. Its parts share these keys, which change in a rotation."""

from collections.abc import Callable

from weft.ledger.core.access import access_of
from weft.ledger.core.state import View
from weft.ledger.journal.authentication import missed_rotation
from weft.ledger.publisher_key import PublisherKey
from weft.model.grant import Grant, grant_key, mint
from weft.model.keyring import Keyring, serial_of


class ClusterKeys:
    """The keyring that is in effect: the stored one, in the phase that the log has reached.

    Following the log makes all coordinators change the log's key at the same position, whichever of them writes.
    """

    def __init__(self, keyring: Keyring) -> None:
        self.keyring = keyring
        self.publisher = PublisherKey(keyring)
        self._grant_key = grant_key(keyring.current)
        self._listeners: list[Callable[[Keyring], None]] = []

    def listen(self, listener: Callable[[Keyring], None]) -> None:
        """Call `listener` now, and after each change."""
        self._listeners.append(listener)
        listener(self.keyring)

    def follow(self, view: View, stored: Keyring | None = None) -> None:
        """Take a new state of the log, or a new `stored` keyring."""
        keyring = stored or self.keyring
        if (rotation := access_of(view).rotation) is not None:
            keyring = keyring.advanced(rotation.secret_id, rotation.phase)
        if keyring != self.keyring:
            self.keyring, self._grant_key = keyring, grant_key(keyring.current)
            self.publisher.use(keyring)
            for listener in self._listeners:
                listener(keyring)

    def check(self, view: View) -> None:
        """Raise `Misconfigured` if this coordinator has missed a rotation. It would let the old secret back in."""
        if serial_of(self.keyring.newest) < access_of(view).serial_min:
            raise missed_rotation()

    def mint(self, grant: Grant) -> bytes:
        """Sign a grant."""
        return mint(grant, self._grant_key)
