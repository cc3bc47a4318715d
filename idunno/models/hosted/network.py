"""Which versions a worker gives their TCP ports."""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

NetworkFor: TypeAlias = Literal["all", "admins", "nobody"]
"""Whose versions with ports a worker takes."""


class NetworkSupport(msgspec.Struct, frozen=True):
    """What a worker's kernel and its `model_network` allow."""

    sandboxed: NetworkFor = "all"
    has_relay: bool = False
    """Whether all containers get their ports. Otherwise they count as sandboxed."""
    limit: str = ""
    """Why it does not take all versions."""

    def takes(self, *, is_container: bool, is_admin: bool) -> bool:
        if is_container and self.has_relay:
            return True
        return self.sandboxed == "all" or (self.sandboxed == "admins" and is_admin)


def support_of(setting: str, unlimited: str) -> NetworkSupport:
    """`setting`: `model_network`. `unlimited`: why the sandbox cannot limit ports; "" if it can."""
    if setting == "off":
        return NetworkSupport("nobody", limit='its node.toml sets model_network = "off"')
    if not unlimited:
        return NetworkSupport("all", has_relay=True)
    sandboxed: NetworkFor = "admins" if setting == "trusted" else "nobody"
    return NetworkSupport(sandboxed, has_relay=True, limit=f"the sandbox cannot limit ports, because {unlimited}")


def remedy(*, has_relay: bool, is_app: bool) -> str:
    """What to do about a refused version. It never suggests `model_network = "trusted"`, with which
    a model could change the cluster."""
    if not has_relay:
        return "deploy it without ports, or see `idunno docs network`"
    if is_app:
        return "deploy it with `--container`, which gets its ports on any kernel"
    return "use a node that can limit ports (`idunno docs network`), or serve it as a web app with `--container`"
