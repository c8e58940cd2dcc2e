"""`weft node`, also `python -m weft.agent`: runs a node with the machine's clock, network and memory."""

import asyncio
import contextlib
import functools
import gc
import os
import secrets
import socket
import sys
from typing import Any

from weft.model.escaping import printable

if __name__ == "__main__":
    gc.disable()  # Imports leave no garbage, and looking for it takes a fifth of their time.

import click

from weft import config
from weft.agent.certificate_watch import LOOK_S, CertificateWatch
from weft.agent.encryption_watch import watch_encryption
from weft.agent.following_http import FollowingHttp
from weft.agent.gpu_meter import GpuMeter
from weft.agent.load import LoadMeter
from weft.agent.memory_watch import MachineMeter
from weft.agent.native_servers import NativeServers
from weft.agent.node import Agent
from weft.agent.node_keyring import NodeKeyring
from weft.agent.objects.worker import SCRUB_EVERY_MS
from weft.agent.restart import Restart
from weft.agent.settings import NodeSettings, read_settings
from weft.agent.sleep_watch import Logind
from weft.agent.status_log import StatusLog
from weft.api.client.encryption import CoordinatorEncryption
from weft.api.client.http import AsyncHttpxHttp
from weft.api.client.system_clock import AsyncSystemClock
from weft.client.connection.announced_address import find_host
from weft.client.connection.security import configure_encryption, configure_tls
from weft.client.regions.holder_lock import all_abandoned
from weft.dataplane import measure_memory
from weft.model.constants import DATA_LOST_STATUS, DRAIN_MS_MAX, PORT_FIRST, PORT_LAST
from weft.model.errors import Misconfigured, WeftError
from weft.runtime.command_line import mask_credentials
from weft.runtime.lending_caps import LendingCaps
from weft.runtime.oom_score import LENDER_SCORE, offer_to_be_killed
from weft.runtime.open_files_limit import LENDER_FILES, raise_open_files_limit
from weft.runtime.output import ignore_output_errors
from weft.runtime.private_process import forbid_core_dumps
from weft.runtime.restarting import start_background
from weft.runtime.stop_signals import handle_stop_signals
from weft.runtime.system_clock import SystemClock


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--lend",
    default="0",
    metavar="SIZE",
    help="Maximum memory to lend, such as 4GiB, or `auto` for 7/8 of the machine or container; by default none.",
)
@click.option("--name", metavar="NAME", help="This node's name; by default the hostname.")
@click.option("--host", metavar="ADDRESS", help="The address that other machines connect to; detected by default.")
@click.option(
    "--listen",
    metavar="ADDRESS",
    help="The address to bind; by default --host if it is local, otherwise all addresses.",
)
@click.option(
    "--coordinator",
    metavar="URL",
    help="The coordinator's URL, or a list; by default WEFT_COORDINATOR, or http://127.0.0.1:8080.",
)
@click.option("--port-first", type=int, default=PORT_FIRST, show_default=True, help="First port to try.")
@click.option("--port-last", type=int, default=PORT_LAST, show_default=True, help="Last port to try.")
@click.option("--objects", metavar="DIR", help="The object store directory, or `none`; by default next to the secret.")
@click.option("--store-capacity", metavar="SIZE", help="The object store's capacity; by default the whole disk.")
@click.option("--scrub-rate", metavar="SIZE", help="Bytes read per second to detect silent corruption.")
@click.option(
    "--scrub-every-ms", type=int, default=SCRUB_EVERY_MS, show_default=True, help="Pause between scrub passes."
)
@click.option(
    "--drain-ms",
    type=click.IntRange(min=0),
    default=DRAIN_MS_MAX,
    show_default=True,
    help="On shutdown, migrate region memory to other nodes until it has made no progress for this long.",
)
@click.option("--replace", is_flag=True, help="Take over from the running node of this name, and keep its lent memory.")
@click.option("--remembered", is_flag=True, hidden=True, help="Join the cluster saved by `weft up`.")
@click.option("--caps-socket", hidden=True, help="The socket at which local programs cap what is lent.")
def node(coordinator: str | None, replace: bool, remembered: bool, caps_socket: str | None, **flags: Any) -> None:
    """Run this machine's node: join or create the cluster, and lend memory until stopped.

    On SIGTERM, SIGINT or SIGHUP, it first migrates its memory. A second signal ends that. If data is lost, the exit
    status is 3.
    """
    offer_to_be_killed(LENDER_SCORE)
    forbid_core_dumps()
    raise_open_files_limit(LENDER_FILES)
    gpus = GpuMeter()
    try:
        settings = read_settings(
            os.environ,
            hostname=socket.gethostname(),
            cpu_count=len(os.sched_getaffinity(0)),
            memory=measure_memory(),
            gpus=gpus.read(),
            coordinator=_remembered_url() if remembered else coordinator,
            **flags,
        )
        config.clean_native_settings(os.environ)
        _use_tls(settings)
        if (secret := config.find_secret(os.environ)) is not None:
            configure_encryption(os.environ, secret)
        with contextlib.ExitStack() as stack:
            servers = NativeServers(settings, _remark)
            stack.callback(servers.close_store)
            if not replace:
                servers.open_store()
            caps = stack.enter_context(contextlib.closing(LendingCaps(caps_socket))) if caps_socket else None
            has_lost_data = asyncio.run(_run(settings, servers, gpus, caps, is_remembered=remembered, replaces=replace))
    except WeftError as error:
        _remark(str(error))
        sys.exit(1)
    if has_lost_data:
        sys.exit(DATA_LOST_STATUS)


async def _run(
    settings: NodeSettings,
    servers: NativeServers,
    gpus: GpuMeter,
    caps: LendingCaps | None,
    *,
    is_remembered: bool,
    replaces: bool,
) -> bool:
    """Returns whether the node has left with data that no other has."""
    stop, forced = asyncio.Event(), asyncio.Event()
    handle_stop_signals(stop.set, forced.set)
    keyring = NodeKeyring(os.environ, settings.name, _remark)
    http = FollowingHttp(
        settings.url,
        _remembered_url if is_remembered else lambda: settings.url,
        lambda url: AsyncHttpxHttp(
            url, *settings.other_urls, encryption=CoordinatorEncryption(url, keyring=keyring.find)
        ),
    )
    watch = functools.partial(watch_encryption, os.environ, _remark, is_remembered=is_remembered)
    encrypting = start_background("watching the cluster's encryption", watch)
    renewing = start_background("watching the certificate", _renew_certificate)
    clock, logind = AsyncSystemClock(), Logind() if settings.lend_bytes else None
    following = start_background("watching logind", logind.run) if logind else None
    try:
        agent = Agent(
            settings,
            token=config.client_token(os.environ),
            keyring=keyring,
            http=http,
            listen=servers.listen,
            restart=Restart(settings, servers, _remark, replaces=replaces),
            clock=clock,
            rng=secrets.SystemRandom(),
            status_log=StatusLog(announce=_announce, remark=_remark),
            read_token=_reread_token,
            read_load=LoadMeter(read_gpus=gpus.read).read,
            read_gpus=gpus.read,
            find_abandoned=all_abandoned,
            read_memory=MachineMeter(clock, read_cap=caps.lowest if caps else lambda: None).read,
            power=logind,
            now_ms=SystemClock().now_ms,
            find_host=(lambda: find_host(http.url, settings.given_host)) if settings.host_changes else None,
        )
        await agent.run(stop, forced)
        return agent.has_lost_data
    finally:
        renewing.cancel()
        encrypting.cancel()
        if following is not None:
            following.cancel()
        await http.close()


def _use_tls(settings: NodeSettings) -> None:
    """Use TLS if certificates are configured. Raises `Misconfigured` if the certificate is not for this node."""
    names = configure_tls(os.environ)
    if names is None:
        return
    if settings.name not in names:
        raise Misconfigured(
            f"WEFT_TLS_CERT is for {', '.join(names)}, but this node is {settings.name}; issue one for it with `weft "
            f"tls issue DIRECTORY {settings.name}`, or set the node's name with --name",
            variable="WEFT_TLS_CERT",
        )
    _remark(f"connections to other machines use TLS only, with the certificate of {settings.name}")


async def _renew_certificate() -> None:
    """Use a renewed certificate soon after its files have changed."""
    watch = CertificateWatch(functools.partial(config.read_tls, os.environ), _remark)
    while config.is_tls_set(os.environ):
        await asyncio.sleep(LOOK_S)
        watch.look()


def _remembered_url() -> str:
    """The coordinator's URL that `weft up` remembers now."""
    return (config.read_machine(config.data_directory(os.environ)) or config.MachineSettings()).url


def _reread_token() -> str | None:
    """Read the token again, since its file may have been replaced. None if it cannot be read."""
    try:
        return config.client_token(os.environ)
    except Misconfigured:
        return None


def _announce(line: str) -> None:
    click.echo(line)
    sys.stdout.flush()


def _remark(line: str) -> None:
    click.echo(f"weft node: {printable(line)}", err=True)


if __name__ == "__main__":
    gc.freeze()  # The collector need not walk through the imported modules again, now or at the end.
    gc.enable()
    ignore_output_errors()
    mask_credentials()
    node(prog_name="weft node")
