"""Reports that a proxy opens this node's loopback addresses to other machines."""

from __future__ import annotations

from typing import Final

from idunno.base.text import some_of
from idunno.coordinator.api import Attention
from idunno.features.doctor.api import Finding
from idunno.node.directory.config import NodeConfig, http_addresses
from idunno.node.system.bind_host import is_loopback

REMEDY: Final = (
    "set `http_require_keys = true` in its node.toml, and restart it; if the proxy has a login of its own, "
    "write `http_require_keys = false` instead"
)


def keyless_problem(node: str) -> Attention:
    """It is not urgent, because that would stop the rolling restart that ends it."""
    title = f"{node} serves other machines without a key"
    why = f"A proxy forwards their requests to its loopback address, so anyone who reaches it can call all models: {REMEDY}."
    return Attention("soon", title, why, "idunno docs access", node, kind="keyless-access")


def keyless_findings(config: NodeConfig) -> list[Finding]:
    """For `doctor`: settings that expect a proxy, and ask its callers for no key."""
    listed = [name.strip() for name in config.http_names.split(",")]
    names = [name for name in listed if name and not is_loopback(name)]
    hosts = [address.host for address in http_addresses(config.http) if not address.public]
    if config.http_require_keys is not None or not names or not any(map(is_loopback, hosts)):
        return []
    # Beside an address with TLS, the names may only be there for its certificate.
    level = "problem" if all(map(is_loopback, hosts)) else "warning"
    text = f"`http_names` has {some_of(names)}, and callers that a proxy forwards to its loopback address need no key"
    return [Finding("access", level, text, REMEDY, config.name)]
