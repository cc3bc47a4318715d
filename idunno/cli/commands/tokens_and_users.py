# The commands about who may join the cluster and log in to it.
from __future__ import annotations

import click

from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Duration, Section, command, group
from idunno.cli.common.running import note, result, work

TOKEN_TTL_S = 86_400.0


@group("token", section=Section.CLUSTER, brief="tokens and API keys", example="idunno token new --role user --ttl 1d")
def token() -> None:
    """Manage the tokens with which nodes join and users log in, and the keys of programs."""


@command("new", example="idunno token new --role user --ttl 1d")
@click.option("--role", type=click.Choice(["node", "admin", "user", "reader"]), help="What it lets in.")
@click.option("--ttl", type=Duration(), metavar="TIME", help="How long it is valid. [default: 1d]")
@click.option("--http", "user", type=TEXT, metavar="NAME", help="Make a key that acts as the user NAME over HTTP.")
@click.option("--rate", type=click.IntRange(min=1), metavar="N", help="Requests/s for a key. [default: 1000]")
def token_new(role: str | None, ttl: float | None, user: str | None, rate: int | None) -> None:
    """Make a new token, or a key for HTTP, which holds until it is revoked. It is shown only once:
    the cluster keeps only its hash."""
    if user is not None:
        if ttl is not None or role == "node":
            raise click.UsageError("a key for HTTP holds until it is revoked, and acts for no node")
        _new_key(user, role or "", rate)
        return
    if role is None or rate is not None:
        raise click.UsageError("give --role ROLE for a token, or --http NAME for a key of a program")
    answer = work(lambda cluster: cluster.new_token(role, ttl_s=max(1, round(ttl or TOKEN_TTL_S))))

    def show() -> None:
        click.echo(answer.token)
        note(f"token {answer.id} for role {answer.role}, valid until {answer.expires}")

    result(answer, show)


def _new_key(user: str, role: str, rate: int | None) -> None:
    from idunno.coordinator.api import REQUESTS_PER_S

    answer = work(lambda cluster: cluster.new_http_key(user, role=role, requests_per_s=rate or REQUESTS_PER_S))

    def show() -> None:
        click.echo(answer.token)
        note(f"key {answer.id} acts as {answer.user} ({answer.role}) until `idunno token revoke {answer.id}`")

    result(answer, show)


@command("ls", example="idunno token ls")
def token_ls() -> None:
    """List the tokens and keys, without their secrets."""
    rows = work(lambda cluster: cluster.tokens())
    columns = ["id", "role", "expires", "created_by", "state", "user"]
    cells = [[getattr(row, column) for column in columns] for row in rows]
    result(rows, lambda: render.table(columns, cells, spare=("created_by",)))


@command("revoke", example="idunno token revoke 5f3a9c")
@click.argument("token_id", type=TEXT, metavar="ID")
def token_revoke(token_id: str) -> None:
    """Revoke a token or a key. Nodes and users that have already used a token keep their access."""
    whole = work(lambda cluster: cluster.revoke_token(token_id))
    result({"id": whole}, lambda: click.echo(f"token {whole} revoked"))


@group(
    "users",
    section=Section.CLUSTER,
    brief="list or revoke users",
    example="idunno users revoke alice",
    invoke_without_command=True,
)
@click.pass_context
def users(ctx: click.Context) -> None:
    """List the users that have a certificate."""
    if ctx.invoked_subcommand is not None:
        return
    rows = work(lambda cluster: cluster.users())
    columns = ["name", "role", "since", "state"]
    result(rows, lambda: render.table(columns, [[getattr(row, column) for column in columns] for row in rows]))


@command("revoke", example="idunno users revoke alice")
@click.argument("name", type=TEXT)
def users_revoke(name: str) -> None:
    """Revoke the certificate of the user NAME. The name and all that it owns stay; a second time
    frees them."""
    work(lambda cluster: cluster.revoke_user(name))
    result({"name": name}, lambda: click.echo(f"{name} revoked"))
    tokens = work(lambda cluster: cluster.tokens())
    if hold := [row.id for row in tokens if row.state == "valid" and row.role != "node" and not row.user]:
        note(
            "anybody who still has a valid token can log in again, under another name; these are "
            f"valid: {', '.join(hold)}"
        )
        note("`idunno token revoke ID` revokes one")


for _command in (token_new, token_ls, token_revoke):
    token.add_command(_command)
users.add_command(users_revoke)

COMMANDS = [token, users]
