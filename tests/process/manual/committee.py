"""The two coordinators that sign the receipts in the manual's examples."""

from tests.process.conftest import DEADLINE_S


def start_committee(crew):
    """Return the URL of the first."""
    ports = [crew.ports.first, crew.ports.first + 1]
    for port, other in (ports, reversed(ports)):
        arguments = ("--host", "127.0.0.1", "--port", str(port), "--data-dir", str(crew.folder / str(port)))
        peers = {"WEFT_PEERS": f"http://127.0.0.1:{other}"}
        child = crew.start(f"coordinator {port}", "-m", "weft.coordinator", *arguments, environment=peers)
        child.line_with("listening on", DEADLINE_S)
    return f"http://127.0.0.1:{ports[0]}"
