"""Finds a node whose machine no longer has the address in its settings, as after DHCP."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from idunno.base.errors import WHEN_MOVED, IdunnoError
from idunno.base.text import some_of
from idunno.network.addresses import is_foreign, usable_addresses
from idunno.node.directory.config import CONFIG_FILE, NodeConfig, load_config, parse_address
from idunno.node.system.bind_host import bind_host


class LostAddress(NamedTuple):
    node: str
    text: str
    next: str


def lost_address(directory: Path, config: NodeConfig, *, is_unreached: bool = False) -> LostAddress | None:
    """`advertise` is judged only if other nodes cannot reach it, because behind NAT it never is an
    address of this machine."""
    listen, advertised = parse_address(config.listen)[0], parse_address(config.address)[0]
    step = f"give the machine that address again, or replace it in {directory / CONFIG_FILE} and restart the node"
    if is_foreign(bind_host(listen)):
        what, step = f"{listen}, the address of node {config.name}", f"{step}; {WHEN_MOVED}"
    elif is_unreached and is_foreign(advertised):
        what, step = f"{advertised}, which node {config.name} advertises", f"{step}; behind NAT, check the port mapping"
    else:
        return None
    text = f"this machine does not have {what}; it has {some_of(usable_addresses()) or 'no address'}"
    return LostAddress(config.name, text, step)


def lost_address_in(directory: Path, is_unreached: Callable[[str], bool]) -> LostAddress | None:
    """`is_unreached` gets the node's name."""
    try:
        config = load_config(directory)
    except IdunnoError:  # `doctor` and the node's start report damaged settings themselves
        return None
    return lost_address(directory, config, is_unreached=is_unreached(config.name))
