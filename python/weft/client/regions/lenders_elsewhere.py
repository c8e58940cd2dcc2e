"""Tells whether memory that leaves a program of this machine can leave the machine."""

import socket

from weft.client.connection.session import Session


def describe_lack(session: Session) -> str | None:
    """Why nothing becomes free here, if no other machine lends memory; None if one does."""
    members = session.ask(session.coordinator.cluster()).members
    if any(member.lend_bytes and member.hostname != socket.gethostname() for member in members):
        return None
    return (
        "no other machine lends memory, so evicted pages stay on this one; "
        "add one with the command that `weft up` prints"
    )
