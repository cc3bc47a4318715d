# The commands about this user's certificates for clusters on other machines.
from __future__ import annotations

import os
import re
from typing import Final

import click

from idunno.base.ids import LOGIN_VARIABLE, parse_address
from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Section, command, settings
from idunno.cli.common.places import home_directory
from idunno.cli.common.running import note, result

LOGIN_S: Final = 30.0
"""The timeout of `idunno login`, long enough for a leader election."""


@command(
    "login",
    section=Section.CLUSTER,
    brief="use a remote cluster",
    example="idunno login 192.168.1.10:7400 --token TOKEN",
)
@click.argument("address", type=TEXT, metavar="HOST:PORT")
@click.option("--token", required=True, type=TEXT, metavar="TOKEN", help="A token from `idunno token new --role user`.")
@click.option("--name", type=TEXT, metavar="NAME", help="Your user name in that cluster. [default: your login name]")
def login(address: str, token: str, name: str | None) -> None:
    """Log in to the cluster at HOST:PORT. Your certificate for it is kept in ~/.idunno/."""
    import asyncio

    from idunno.client.connection import dial
    from idunno.client.connection.locate import TcpEndpoint, default_login
    from idunno.features.doctor.client import check_own_link

    at_home = home_directory()
    about = asyncio.run(dial.login(address, token, name or _user_name(), at_home, settings().timeout_s or LOGIN_S))
    for finding in asyncio.run(check_own_link(TcpEndpoint(*parse_address(address), address))):
        note(f"warning: {finding.text}: {finding.next}")
    document = {"cluster": about.cluster, "name": about.name, "role": about.role, "address": about.address}

    def show() -> None:
        click.echo(f"logged in to {about.address} as {about.name} ({about.role})")
        if LOGIN_VARIABLE in os.environ:
            note(f"commands use this login only after `unset {LOGIN_VARIABLE}`")
        elif os.environ.get("IDUNNO_CLUSTER") or default_login(at_home) != about:
            note(f"use that cluster with --cluster {address}, or for all commands: export IDUNNO_CLUSTER={address}")
        else:
            note("all commands use that cluster from now on")

    result(document, show)


@command("logins", section=Section.CLUSTER, brief="list remote clusters", example="idunno logins")
def logins() -> None:
    """List the clusters that you have logged in to."""
    from idunno.client.connection import locate

    at_home = home_directory()
    default = (
        None if os.environ.get("IDUNNO_CLUSTER") or LOGIN_VARIABLE in os.environ else locate.default_login(at_home)
    )
    rows = [
        {"address": one.address, "name": one.name, "role": one.role, "cluster": one.cluster, "default": one == default}
        for one in locate.logins(at_home)
    ]
    if LOGIN_VARIABLE in os.environ:
        note(f"commands use the login in ${LOGIN_VARIABLE}")
    columns = ["address", "name", "role", "cluster", "default"]
    result(rows, lambda: render.table(columns, [[row[column] for column in columns] for row in rows]))


@command("logout", section=Section.CLUSTER, brief="log out of a cluster", example="idunno logout 192.168.1.10:7400")
@click.argument("address", type=TEXT, metavar="HOST:PORT")
def logout(address: str) -> None:
    """Delete your certificate and key for the cluster at HOST:PORT from this machine."""
    from idunno.client.connection import dial

    about = dial.logout(address, home_directory())
    document = {"cluster": about.cluster, "name": about.name, "address": about.address}

    def show() -> None:
        click.echo(f"logged out of {about.address}")
        note(f"the name {about.name} stays in use there, so a later login needs a new token and another name")

    result(document, show)


def _user_name() -> str:
    import getpass

    try:
        name = getpass.getuser()
    except KeyError, OSError:  # as in many containers, there is no $USER, and no entry for this user id
        name = f"uid{os.getuid()}"
    return re.sub(r"[^A-Za-z0-9._-]", "-", name)[:63].lstrip("._-") or "user"


COMMANDS = [login, logins, logout]
