# Gives a version's processes its TCP ports and those of its name (decision 18).
#
# Rule 1: each port stays claimed for as long as the version may have a process here.
# Rule 2: a node that cannot limit ports opens its whole network, and only to the code of admins.
#         Containers are exempt: their relay limits ports on any kernel.
from __future__ import annotations

import os
import ssl
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.installing.certificates import trusted_ca_file
from idunno.base.os_errors import reason
from idunno.models.hosted.access import PORTS_VARIABLE, port_list
from idunno.models.hosted.network import remedy, support_of
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind
from idunno.models.requirements.pip_settings import NAME_SERVICE
from idunno.sandbox.child.name_relay import DNS_PORT
from idunno.sandbox.host.port_claims import GRANTED, PortClaimed, claimed
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.core.process_spec import Network
from idunno.worker.hosting.model_code import Unresolvable

RESOLVER_VARIABLES: Final = {"RES_OPTIONS": "use-vc", "GRPC_DNS_RESOLVER": "native"}
"""glibc then resolves names over TCP, which the node relays, and gRPC leaves that to glibc."""
RESOLVER_FOLDERS: Final = ("/run/systemd/resolve", "/run/resolvconf")
"""The file behind /etc/resolv.conf is replaced there, which would end a rule for that file."""
READ: Final = (*NAME_SERVICE, *RESOLVER_FOLDERS, "/etc/services", "/etc/protocols")


class GrantedNetwork:
    """`setting`: `model_network` of node.toml. `unlimited`: why this node cannot limit ports; "" if
    it can. `variables`: those of the node."""

    def __init__(self, setting: str, unlimited: str, variables: Mapping[str, str]) -> None:
        self._unlimited, self._variables = unlimited, variables
        self.support = support_of(setting, unlimited)

    @contextmanager
    def opened(self, assignment: Assignment, ports: tuple[int, ...], *, is_admin: bool) -> Iterator[Network]:
        """`is_admin`: the version's deployer is one. Raises ModelFailed."""
        of_kind = kind(assignment.runtime)
        is_sandboxed_on_gpu = assignment.needs.gpu and not assignment.needs.container
        if of_kind.listens or not of_kind.runs_code or is_sandboxed_on_gpu:
            what = "on a GPU" if is_sandboxed_on_gpu else f"of kind {of_kind.name}"
            raise Unresolvable(f"a model {what} cannot have a network: deploy it without ports")
        if not self.support.takes(is_container=bool(assignment.needs.container), is_admin=is_admin):
            step = remedy(has_relay=self.support.has_relay, is_app=assignment.runtime == WEB)
            raise ModelFailed(f"this node gives the model no network: {self.support.limit}; {step}")
        certificates = self._certificates()
        read = [*READ, *certificates.values()]
        if self._unlimited and not assignment.needs.container:  # a container has only its relay
            yield Network(certificates | {PORTS_VARIABLE: port_list(ports)}, read)
            return
        with ExitStack() as claims:
            for port in (*ports, DNS_PORT):
                _claim(assignment.model, port, claims)
            variables = certificates | RESOLVER_VARIABLES | {PORTS_VARIABLE: port_list(ports)}
            yield Network(variables, read, (*ports, DNS_PORT))

    def _certificates(self) -> dict[str, str]:
        """The variables that lead libraries to the system's CAs, also those with their own."""
        file, folder = trusted_ca_file(), ssl.get_default_verify_paths().capath
        bundle = self._variables.get("REQUESTS_CA_BUNDLE") or file
        paths = {"SSL_CERT_FILE": file, "SSL_CERT_DIR": folder, "REQUESTS_CA_BUNDLE": bundle}
        return {name: os.path.abspath(path) for name, path in paths.items() if path}


def _claim(model: str, port: int, claims: ExitStack) -> None:
    try:
        claims.enter_context(claimed(GRANTED, port))
    except PortClaimed:
        raise ModelFailed(
            f"a node on this machine serves HTTP without keys at port {port}, where the model could change the cluster: "
            f"to call a deployment from a container, replace that port with a link, as in "
            f"`idunno config {model} --unset network.{port} --link TARGET:{port}`; "
            "for another server, use another port, or set http_require_keys = true in that node's node.toml"
        ) from None
    except OSError as error:
        raise ModelFailed(f"port {port} cannot be claimed for the model: {reason(error)}") from error
