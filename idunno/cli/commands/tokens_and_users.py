# The commands about who may join the cluster and log in to it.
from __future__ import annotations

import fnmatch
import shlex
import sys
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Age, Duration, Section, group, repeated
from idunno.cli.common.running import note, result, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import NewHttpKeyResponse, TokenRow

TOKEN_TTL_S = 86_400.0


@group("token", section=Section.CLUSTER, brief="tokens and API keys", example="idunno token new --role user --ttl 1d")
def token() -> None:
    """Manage the tokens with which nodes join and users log in, and HTTP API keys."""


@token.command("new", example="idunno token new --role user --ttl 1d")
@click.option(
    "--role",
    type=click.Choice(["node", "admin", "user", "reader"]),
    help="The role that it grants: node to join, any other to log in once.",
)
@click.option("--ttl", type=Duration(), metavar="TIME", help="How long a token is valid. [default: 1d]")
@click.option("--http", "user", type=TEXT, metavar="NAME", help="Create an HTTP API key that acts as the user NAME.")
@click.option("--ci", type=TEXT, metavar="USER", help="Create a value for $IDUNNO_LOGIN, with which CI acts as USER.")
@click.option(
    "--rate",
    type=click.IntRange(min=1),
    metavar="N",
    help="A key's rate limit, in requests per second on each node. [default: 1000]",
)
@click.option(
    "--name", type=TEXT, metavar="NAME", help="Only the user NAME may log in with it, also if the name is reserved."
)
@click.option(
    "--allow",
    type=click.Choice(["predict", "jobs", "feedback", "metrics"]),
    multiple=True,
    help="Limit the key to this action. Repeat it for several.",
)
@repeated(
    "--model",
    "models",
    metavar="NAME",
    help="A name, or a pattern such as 'shop-*': what --allow applies to, and the private apps of other users that "
    "the key opens. With --ci: a deployment to co-own. Repeat it for several.",
)
@click.option("--expires", type=Age(), metavar="TIME", help="A key's lifetime, such as 90d. [default: until revoked]")
def token_new(
    role: str | None,
    ttl: float | None,
    user: str | None,
    ci: str | None,
    name: str | None,
    rate: int | None,
    allow: tuple[str, ...],
    models: tuple[str, ...],
    expires: float | None,
) -> None:
    """Create a token, an HTTP API key, or a login for CI. A key has all rights of its user, unless
    --allow limits it. Users can create keys in their own name; the rest needs an admin. The secret
    is shown only once: the cluster keeps only its hash."""
    if ci is not None:
        if role not in (None, "user") or any((ttl, user, name, rate, allow, expires)):
            raise click.UsageError(
                "--ci takes only --model: the login has the role user, and lasts until it is revoked"
            )
        _new_ci_login(ci, models)
        return
    if user is not None:
        if ttl is not None or role == "node":
            raise click.UsageError("an HTTP API key takes --expires instead of --ttl, and cannot have the role node")
        if name is not None:
            raise click.UsageError("--name is for a token to log in with; --http names the user of a key")
        _new_key(user, role or "", rate, allow, models, expires)
        return
    if allow or models or expires is not None:
        raise click.UsageError("--allow, --model and --expires are for API keys: add --http NAME; a token takes --ttl")
    if role is None or rate is not None:
        raise click.UsageError("give --role ROLE for a token, or --http NAME for an API key, or --ci USER for CI")
    response = work(lambda cluster: cluster.new_token(role, ttl_s=max(1, round(ttl or TOKEN_TTL_S)), name=name or ""))

    def show() -> None:
        click.echo(response.token)
        whom = f" and the user {name}" if name else ""
        once = "" if role == "node" else ", for one login"
        note(f"token {response.id} for role {response.role}{whom}, valid until {response.expires}{once}")

    result(response, show)


def _new_ci_login(user: str, models: tuple[str, ...]) -> None:
    from idunno.base.ids import parse_address
    from idunno.base.text import some_of
    from idunno.node.system.bind_host import is_loopback

    login = work(lambda cluster: cluster.new_ci_login(user, models=models))
    result(login, login.token)
    note(f"store this as CI's secret variable IDUNNO_LOGIN; it acts as {user} until `idunno token revoke {login.id}`")
    if remote := [address for address in login.addresses if not is_loopback(parse_address(address)[0])]:
        note(f"CI must reach one of {some_of(remote)}; for another address, also set IDUNNO_CLUSTER=HOST:PORT")
    else:
        note("warning: the nodes listen on loopback, so it works only on their machine: see `idunno docs ci`")
    for text in login.notes:
        note(text)


def _new_key(
    user: str, role: str, rate: int | None, allow: tuple[str, ...], models: tuple[str, ...], expires: float | None
) -> None:
    from idunno.coordinator.api import REQUESTS_PER_S
    from idunno.features.domain.client import hosts_of
    from idunno.wire.http_keys import Rights

    async def create(cluster: Cluster) -> tuple[NewHttpKeyResponse, Path | None, list[str], str]:
        names, url = [], (await hosts_of(cluster, "")).url
        if models:  # first, since a later failure would lose the secret
            names = [info.model for info in await cluster.models()] + [app.name for app in await cluster.applications()]
        key = await cluster.new_http_key(
            user,
            role=role,
            requests_per_s=rate or REQUESTS_PER_S,
            allow=allow or None,
            models=models or None,
            expires=expires,
        )
        return key, cluster.session.place.ca_file, names, url

    response, ca_file, names, url = work(create)

    def show() -> None:
        click.echo(response.token)
        what = f"acts as {response.user} ({response.role})"
        if allow:
            what = f"of {response.user} allows only {Rights(response.allow, response.models)},"
        elif models:
            what += f" with all rights, and names the apps {', '.join(models)},"
        note(f"key {response.id} {what} until {response.expires or f'`idunno token revoke {response.id}`'}")
        if {"feedback", "metrics"} <= set(allow):
            note("whoever sends labels and also reads the accuracy can work out predictions: consider separate holders")
        if unmatched := [model for model in models if not fnmatch.filter(names, model)]:
            note(f"no model or application matches {', '.join(unmatched)} yet")
        if url:
            note(
                f"send it to {url} and to the apps as `Authorization: Bearer KEY`, or as an app's password in a browser"
            )
        elif ca_file is not None:
            note(f"clients on other machines verify the nodes with a copy of {ca_file}")

    result(response, show)


def key_command(key: dict[str, Any], now_s: float) -> str:
    """The command that creates a key of `keys_missing` again, with the rest of its lifetime. Empty
    if it has expired."""
    words = ["idunno", "token", "new", "--http", key["user"], "--role", key["role"]]
    words += ["--rate", str(key["requests_per_s"])] if key["requests_per_s"] else []
    for option, field in (("--allow", "allow"), ("--model", "models")):
        words += [word for value in key.get(field, ()) for word in (option, value)]
    if "expires" in key:
        if (left_s := int(datetime.fromisoformat(key["expires"]).timestamp() - now_s)) <= 0:
            return ""
        words += ["--expires", f"{left_s // 3600}h" if left_s >= 86_400 else f"{left_s}s"]
    return shlex.join(words) + (f"  # as {key['user']}" if key.get("by_user") else "")


@token.command("ls", example="idunno token ls")
def token_ls() -> None:
    """List the tokens and keys, with the rights, expiry and last use of each key. Users see the
    keys in their own name."""
    rows = work(lambda cluster: cluster.tokens())
    result(rows, lambda: _show_tokens(rows))


def _show_tokens(rows: list[TokenRow]) -> None:
    from idunno.wire.http_keys import Rights

    def cell(row: TokenRow, column: str) -> str:
        if column == "rights" and row.ci:
            return "login for CI"
        if column == "rights" and row.models and not row.allow:
            return f"all, and the apps {', '.join(row.models)}"
        if column == "rights":
            return str(Rights(row.allow, row.models)) if row.user else ""
        text: str = getattr(row, column)
        is_short = text and column in ("expires", "last_used") and sys.stdout.isatty()
        return f"{text[:16]}Z" if is_short else text  # to the minute

    columns = ["id", "role", "expires", "created_by", "state", "user"]
    columns += ["name"] if any(row.name for row in rows) else []
    columns += ["last_used", "rights"] if any(row.user for row in rows) else []
    cells = [[cell(row, column) for column in columns] for row in rows]
    render.table(columns, cells, spare=("created_by", "rights", "role"), reason="rights")


@token.command("revoke", example="idunno token revoke 5f3a9c")
@click.argument("token_id", type=TEXT, metavar="ID")
def token_revoke(token_id: str) -> None:
    """Revoke the token, key or CI login ID; a unique prefix is enough. Nodes and users that have
    already used a token keep their access. With a CI login, the keys that its user has created
    end too."""
    whole = work(lambda cluster: cluster.revoke_token(token_id))
    result({"id": whole}, f"token {whole} revoked")


@group(
    "users",
    section=Section.CLUSTER,
    brief="list or revoke users",
    example="idunno users revoke alice",
    invoke_without_command=True,
)
@click.pass_context
def users(ctx: click.Context) -> None:
    """List the users, and the names that are revoked or reserved."""
    if ctx.invoked_subcommand is not None:
        return
    rows = work(lambda cluster: cluster.users())
    result(rows, lambda: render.table_of(rows, "name", "role", "since", "state"))


@users.command("revoke", example="idunno users revoke alice")
@click.argument("name", type=TEXT)
@click.option("--yes", is_flag=True, help="Do not ask before stopping a model.")
def users_revoke(name: str, yes: bool) -> None:
    """Revoke the logins and HTTP keys of the user NAME. The name is never used again, and keeps
    what it owns until `idunno owner transfer`."""
    from idunno.client.admin.operations import owned_in_words

    done = work(lambda cluster: cluster.revoke_user(name, yes=yes))
    result(done, f"{name} {'revoked' if done.changed else 'is revoked already'}")
    if done.keeps:
        note(f"these serve on, with secrets that {name} may know: {', '.join(done.keeps)}")
    note(f"the name stays taken, and owns {owned_in_words(done.owns)}")
    if done.owns.models or done.owns.applications or done.owns.schedules or done.owns.files:
        note(f"`idunno owner transfer --all-of {name} --to USER` hands that over")


COMMANDS = [token, users]
