"""The key with which a cluster signs its log and snapshots, across rotations of its secret.

A rebuild trusts only the current key, because anyone with a retired secret can sign another history into a public DA
layer. So each rotation stores a snapshot under the new key.
"""

from collections.abc import Container

from weft.model.celestia_namespace import derive_namespace
from weft.model.keyring import Keyring, inherited_namespace, serial_of
from weft.model.signing_keys import Domain, PublicKey, SigningKey


class PublisherKey(SigningKey):
    """The key of a keyring's current secret. All parts of a coordinator share one, which changes in place."""

    __slots__ = ("_known", "namespace")

    def __init__(self, keyring: Keyring) -> None:
        self.domain = Domain.PUBLISHER
        self.use(keyring)
        self.namespace = inherited_namespace(keyring.current) or derive_namespace(self.public)
        """The cluster's default DA namespace."""

    def use(self, keyring: Keyring) -> None:
        """Sign with this keyring from now on."""
        keys = {secret: SigningKey.from_secret(secret, self.domain) for secret in keyring.secrets}
        self._known = {key.public for key in keys.values()}
        self.public, self._secret = keys[keyring.current].public, keys[keyring.current].secret
        self.is_rotated = serial_of(keyring.current) > 0

    @property
    def lineage(self) -> Container[PublicKey]:
        """All keys that the cluster has had."""
        return self

    def __contains__(self, public: object) -> bool:
        """Whether the cluster has had this key. The first is recognized by its namespace, even without a keyring."""
        return public in self._known or (isinstance(public, bytes) and derive_namespace(public) == self.namespace)


class LostPublisherKey(PublisherKey):
    """The key of a secret that is lost. It recognizes that secret's blobs, and cannot sign."""

    __slots__ = ()

    def __init__(self, public: PublicKey) -> None:
        self.domain, self.public, self.is_rotated = Domain.PUBLISHER, public, False
        self._known, self.namespace = {public}, derive_namespace(public)
