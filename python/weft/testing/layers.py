"""The simulated availability layers: three layers, their machines, and faults for them.

The primary is a Celestia node or a witness, the secondary layer has four validators, and the emergency layer one
witness. Coordinators get the real layer classes over the simulated network. The machines run real witnesses and the
test double of a Celestia node.
"""

import random
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from weft.ledger.availability.archive import Archive
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.layers import CelestiaLayer, EmergencyLayer, QuorumLayer, RetryingLayer, ValidatorAddress
from weft.ledger.journal.envelope import Publisher
from weft.model.availability import AvailabilityPolicy, ReconcilePolicy, Role
from weft.model.celestia_namespace import parse_namespace
from weft.model.signing_keys import Domain, SigningKey
from weft.testing.layer_machines import ChainMachine, WitnessMachine
from weft.testing.loop import SimulatedLoop
from weft.testing.network import Network, SimulatedAnyHttp
from weft.testing.process import Process

POLICY: Final = AvailabilityPolicy(
    interval_ms=1_000, reconcile=ReconcilePolicy(retry_delay_ms=200, max_retries=1_000_000)
)
"""Checks every second, and practically unlimited retries, because no operator retries stuck blobs."""
_VALIDATORS: Final = 4
_THRESHOLD: Final = 3
_LAYER_MS: Final = 5_000
_NAMESPACE: Final = parse_namespace("00" * 19 + "73696d756c6174656400")


class LayerMachines:
    """The machines of all layers, and the layer objects for each run of a coordinator."""

    def __init__(
        self,
        loop: SimulatedLoop,
        network: Network,
        note: Callable[[str], None],
        *,
        seed: str,
        directory: Path,
        secret: bytes,
        on_chain: bool,
    ) -> None:
        self.key = SigningKey.from_secret(secret, Domain.PUBLISHER)
        self.archives: list[Archive] = []
        self._network = network

        def witness(name: str, key: SigningKey | None = None) -> WitnessMachine:
            return WitnessMachine(loop, network, note, name=name, directory=directory / name, seed=seed, key=key)

        self.primary: ChainMachine | WitnessMachine = (
            ChainMachine(loop, network, note, seed=seed) if on_chain else witness("primary")
        )
        self.validators = [
            witness(f"validator-{number}", SigningKey(bytes([number + 1]) * 32, Domain.VALIDATOR))
            for number in range(_VALIDATORS)
        ]
        self.emergency = witness("emergency")

    @property
    def machines(self) -> list[ChainMachine | WitnessMachine]:
        """All machines."""
        return [self.primary, *self.validators, self.emergency]

    def start(self) -> None:
        """Start every machine."""
        for machine in self.machines:
            machine.start()

    def close(self) -> None:
        """End every machine."""
        for machine in self.machines:
            machine.kill()

    def relent(self) -> None:
        """Repair every machine, and start those that do not run."""
        for machine in self.machines:
            machine.mend()
            if machine.process is None:
                machine.start()
            else:
                machine.process.resume()

    def open(self, process: Process, directory: Path) -> Mapping[Role, Layer]:
        """The layers for one run of a coordinator."""
        http, clock = SimulatedAnyHttp(self._network, process), process.clock
        addresses = [ValidatorAddress(one.url, one.key.public) for one in self.validators if one.key is not None]
        return {
            Role.PRIMARY: self._open_primary(http, process, directory),
            Role.SECONDARY: QuorumLayer(
                http, clock, addresses, self.key.public, None, threshold_percent=67, timeout_ms=_LAYER_MS
            ),
            Role.EMERGENCY: EmergencyLayer(http, clock, self.emergency.url, None, timeout_ms=_LAYER_MS),
        }

    def keeps(self, commitment: str) -> bool:
        """Whether some layer counts a blob as stored."""
        signers = sum(validator.keeps(commitment) for validator in self.validators)
        return self.primary.keeps(commitment) or signers >= _THRESHOLD or self.emergency.keeps(commitment)

    def errors(self) -> list[str]:
        """Errors that machines found on their disks."""
        return [error for machine in self.machines for error in machine.errors]

    def draw(self, rng: random.Random) -> list[ChainMachine | WitnessMachine]:
        """The machines for one fault: mostly the primary, sometimes several validators, the emergency server or all."""
        drawn = rng.random()
        if drawn < 0.5:
            return [self.primary]
        if drawn < 0.75:
            return list(rng.sample(self.validators, rng.randint(1, _VALIDATORS)))
        if drawn < 0.9:
            return [self.emergency]
        return self.machines

    def _open_primary(self, http: SimulatedAnyHttp, process: Process, directory: Path) -> Layer:
        if isinstance(self.primary, WitnessMachine):
            return EmergencyLayer(http, process.clock, self.primary.url, None, timeout_ms=_LAYER_MS)
        archive = Archive(directory / "celestia", layer="celestia")
        self.archives.append(archive)
        layer = CelestiaLayer(
            http,
            process.clock,
            archive,
            Publisher(self.key),
            rpc_url=self.primary.url,
            namespace=_NAMESPACE,
            token=self.primary.token,
            auth_header="Authorization",
            timeout_ms=_LAYER_MS,
        )
        return RetryingLayer(layer, process.clock, retry_count=2, retry_delay_ms=200, timeout_ms=_LAYER_MS)
