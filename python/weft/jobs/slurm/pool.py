"""The lenders of a job, as `weft job` sees them: it starts them, and agrees with them on the coordinator's address."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack

from weft.jobs.slurm.allocation import Component
from weft.jobs.slurm.lender import ACCEPTED, FAILED, REACHED, READY, UNREACHED, sealed_line
from weft.jobs.slurm.lender_step import step_command, step_environment
from weft.jobs.slurm.processes import START_S, Service
from weft.model.sizes import format_size
from weft.runtime.command_failed import CommandFailed


class Pool:
    """One job step for each component, until `services` closes. All methods raise CommandFailed."""

    def __init__(
        self, services: ExitStack, components: Sequence[Component], lender: Sequence[str], env: Mapping[str, str]
    ) -> None:
        self._steps: list[tuple[Service, int]] = []
        for component in components:
            memory = [f"--allocated={mib}:{hosts}" for mib, hosts in component.hosts_by_mib.items()]
            step = Service("srun", [*step_command(component), *lender, *memory], step_environment(env))
            services.callback(step.close_input)
            self._steps.append((step, component.node_count))

    def choose_address(self, addresses: Sequence[str], secret: bytes) -> str:
        """Have the lenders join with this secret at the first address that all of them reach, and return it.

        A login node, for one, often has its hostname on a network that the compute nodes are not in.
        """
        failures = []
        for address in addresses:
            self._tell(address)
            lines = self._line_of_each(REACHED, UNREACHED)
            unreached = [line for line in lines if line.startswith(UNREACHED)]
            if not unreached:
                for line in lines:
                    self._tell(sealed_line(line.split()[-1], secret))
                self._tell(ACCEPTED)
                return address
            failures.append(f"{address} from {unreached[0].removeprefix(UNREACHED)}")
        raise CommandFailed(
            f"no address of this machine is reachable from all nodes ({'; '.join(failures)}); choose a network that "
            "all have with --interface, or, on a login node, run `weft job` under sbatch or `srun --pty bash`"
        )

    def await_lenders(self) -> str:
        """Wait until every node lends, and describe the pool."""
        lent = [int(line.split()[-1]) for line in self._line_of_each(READY)]
        least, most = format_size(min(lent)), format_size(max(lent))
        if len(lent) == 1:
            return f"1 lender, with up to {most}"
        each = most if least == most else f"{least} to {most}"
        return f"{len(lent)} lenders, with up to {format_size(sum(lent))} in total ({each} each)"

    def _tell(self, line: str) -> None:
        for step, _ in self._steps:
            step.tell(line)

    def _line_of_each(self, *markers: str) -> list[str]:
        lines: list[str] = []
        total = sum(count for _, count in self._steps)
        for step, count in self._steps:
            for _ in range(count):
                line = step.line_with((*markers, FAILED), START_S, awaited=f"{total - len(lines)} of {total} lenders")
                if line.startswith(FAILED):
                    raise CommandFailed(f"a lender did not start: {line.removeprefix(FAILED)}")
                lines.append(line)
        return lines
