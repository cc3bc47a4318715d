"""The commands for secrets."""

from __future__ import annotations

import sys

import click

from idunno.base.text import document_text
from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Section, group, needless_yes
from idunno.cli.common.running import note, result, usage, work
from idunno.models.hosted.variables import BYTES_MAX, check_name


@group("secret", section=Section.MODELS, brief="secrets for models", example="idunno secret ls")
def secret() -> None:
    """Manage your secrets, which `--secret` of `config` or `deploy` passes as variables."""


@secret.command("set", example="idunno secret set DATABASE_URL", context_settings={"allow_extra_args": True})
@click.argument("name", type=TEXT)
@needless_yes
def set_secret(name: str) -> None:
    """Set the secret NAME, from a prompt or from standard input.

    A value of one line loses its line break; one of several, such as a PEM key, is kept exactly.
    The processes that use the secret restart in turn, and the command waits for that.
    """
    if "=" in name or click.get_current_context().args:
        raise usage("give only the name, and the value at the prompt or on standard input: others can see arguments")
    value = read_secret(f"value of {check_name(name)}", f"secret set {name}")
    work(lambda cluster: cluster.set_secret(name, value, told=note))
    result({"name": name}, f"{name} is set")


def read_secret(prompt: str, command: str) -> str:
    if sys.stdin.isatty():
        return str(click.prompt(prompt, hide_input=True, err=True))
    content = sys.stdin.buffer.read(BYTES_MAX + 1)
    if len(content) > BYTES_MAX:
        raise usage(f"standard input is too long: a secret has at most {BYTES_MAX:,} bytes")
    not_text = "standard input is not text: encode it, for example with `base64`"
    if 0 in content[:2]:  # a random key that begins so would pass for UTF-16
        raise usage(not_text)
    try:
        value = document_text(content)
    except UnicodeDecodeError:
        raise usage(not_text) from None
    line = value.removesuffix("\n").removesuffix("\r")
    if "\n" not in line.rstrip():  # as from `echo`
        value = line
    if not value:  # the command before the pipe has probably failed
        raise usage(f"standard input is empty: give the value, as in `idunno {command} < FILE`")
    return value


@secret.command("ls", example="idunno secret ls")
def ls() -> None:
    """List your secrets and the models that use them. No command shows a value."""
    secrets = work(lambda cluster: cluster.secrets())
    rows = [(one.name, f"{one.updated[:19]}Z", one.models or None, one.copies or None) for one in secrets]
    result(secrets, lambda: render.table(["name", "updated", "models", "copies"], rows))


@secret.command("rm", example="idunno secret rm DATABASE_URL")
@click.argument("name", type=TEXT)
@click.option("--force", is_flag=True, help="Also if a running version uses it. That fails until it is set again.")
@needless_yes
def rm(name: str, force: bool) -> None:
    """Remove the secret NAME."""
    work(lambda cluster: cluster.remove_secret(name, force=force))
    result({"name": name}, f"{name} removed")


COMMANDS = (secret,)
