"""The commands for the cluster's domain."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, Unpack, cast

import click

from idunno.cli.common import render
from idunno.cli.common.options import LOCAL, TEXT, Count, Section, group, repeated
from idunno.cli.common.running import confirm, note, result, work

if TYPE_CHECKING:
    from idunno.features.domain.api import DomainInfo, HostInfo


class _Options(TypedDict, total=False):
    """The arguments of `Cluster.set_domain`."""

    email: str
    acme_directory: str
    acme_ca: Path
    certificate: Path
    key: Path
    proxies: tuple[str, ...]
    https_port: int
    http_port: int


@group("domain", section=Section.CLUSTER, brief="HTTPS for apps", example="idunno domain show")
def domain() -> None:
    """Serve the API at https://DOMAIN, and each web app at https://NAME.DOMAIN. For admins."""


@domain.command("set", example="idunno domain set ml.example.com --email ops@example.com")
@click.argument("name", type=TEXT, metavar="DOMAIN")
@click.option(
    "--email",
    type=TEXT,
    metavar="ADDRESS",
    help="Order certificates by ACME. Let's Encrypt sends no expiry notices.",
)
@click.option("--acme-directory", type=TEXT, metavar="URL", help="Order from this CA instead of Let's Encrypt.")
@click.option("--acme-ca", type=LOCAL, metavar="FILE", help="The root certificate that verifies that URL.")
@click.option("--certificate", type=LOCAL, metavar="FILE", help="Use your own PEM chain, for DOMAIN and *.DOMAIN.")
@click.option("--key", type=LOCAL, metavar="FILE", help="The private key of that certificate.")
@repeated("--proxy", "proxies", metavar="CIDR", help="A balancer at these addresses ends TLS. May be repeated.")
@click.option("--https-port", type=Count(min=1), metavar="PORT", help="The nodes' port for HTTPS. Default: 443.")
@click.option("--http-port", type=Count(min=1), metavar="PORT", help="For challenges and redirects. Default: 80.")
@click.option("--yes", "-y", is_flag=True, help="Accept the CA's terms.")
def set_(name: str, yes: bool, **options: Unpack[_Options]) -> None:
    """Set or change the domain, or renew its certificate files.

    First point the DNS records of DOMAIN and *.DOMAIN at the nodes. No node restarts, and after a
    failure the earlier setting serves on. Ports, the email and the CA stay unless they are given.
    """
    given = cast(_Options, {option: value for option, value in options.items() if value})
    info = work(lambda cluster: cluster.set_domain(name, yes=yes, told=note, **given))
    result(info, lambda: _show(info))


@domain.command("show", example="idunno domain show")
def show() -> None:
    """Show the host names, their certificates, and the nodes that serve them."""
    info = work(lambda cluster: cluster.domain())
    result(info, lambda: _show(info))
    for warning in info.warnings():
        note(warning)


@domain.command("unset", example="idunno domain unset")
@click.option("--yes", "-y", is_flag=True, help="Confirm it. A script needs this.")
def unset(yes: bool) -> None:
    """Remove the domain, and close its ports. Apps without another host name become private."""
    if not yes and (url := work(lambda cluster: cluster.domain()).url):
        confirm(f"stop serving {url} and the links of all apps", yes=False)
    changed = work(lambda cluster: cluster.unset_domain())
    result({"changed": changed}, "the domain is removed" if changed else "no domain was set")


def _show(info: DomainInfo) -> None:
    if not info.name:
        click.echo("no domain is set: `idunno domain set DOMAIN --email ADDRESS` gives each app an HTTPS link")
        return
    render.table(["link", "serves", "access", "certificate"], [_row(host) for host in info.hosts])
    sources = {
        "acme": info.acme_directory,
        "files": "your files",
        "proxy": f"the balancer at {', '.join(info.proxies)}",
    }
    click.echo(f"certificates come from {sources[info.source]}")
    nodes = ", ".join(node.node for node in info.nodes if node.state == "listening")
    click.echo(f"listening at ports {info.https_port} and {info.http_port}: {nodes or 'no node'}")


def _row(host: HostInfo) -> tuple[str, ...]:
    certificate = f"until {host.expires[:10]}" if host.state == "ready" and host.expires else host.state
    return host.url, host.model or "API, dashboard", "public" if host.public else "key", certificate


COMMANDS = (domain,)
