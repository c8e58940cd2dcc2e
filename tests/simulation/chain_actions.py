"""The faults of a chain, besides those of every cluster: members that lie, lose their disks, or are cut off."""

from functools import partial
from typing import ClassVar

from tests.simulation.actions import Actions
from weft.testing.lying_member import Lie


class ChainActions(Actions):
    MORE_WEIGHTS: ClassVar[dict[str, float]] = {"lie": 3, "wipe_member": 1, "cut_members": 2, "replace_writer": 0.5}

    def __init__(self, cluster, rng, **modes):
        super().__init__(cluster, rng, **modes)
        self.liars = rng.sample(range(len(cluster.hosts)), cluster.chain.chain.faults_max)
        for watcher in self.watchers:
            watcher.position, watcher._due, watcher._since = 1, (2, 0), "1"  # The chain begins after a snapshot.

    def lie(self):
        """A liar never stops again, so the cluster must also come to rest with it."""
        self.cluster.chain.lies[self.rng.choice(self.liars)] = self.rng.choice(list(Lie))

    def wipe_member(self):
        chain, host = self.cluster.chain, self._host()
        if min(chain.consensus.stored) == len(chain.consensus.blocks):
            host.kill(silently=True)
            chain.wipe(self.cluster.hosts.index(host))
            self._later(self._while_s(), partial(self._ensure_coordinator, host))

    def cut_members(self):
        network, hostname = self.cluster.network, self._host().hostname
        others = [host.hostname for host in self.cluster.hosts if host.hostname != hostname]
        outage_s = self._outage_s()
        for other in self.rng.sample(others, self.rng.randint(1, len(others))):
            network.cut(hostname, other, both=self.rng.random() < 0.7)
            self._later(outage_s, partial(network.heal, hostname, other))

    def replace_writer(self):
        for host in self.cluster.hosts:
            if host.is_serving and self.rng.random() < 0.7:
                watch = host.coordinator.member.watch
                host.process.context.run(watch.order_complaint, host.state.ledger.term)
