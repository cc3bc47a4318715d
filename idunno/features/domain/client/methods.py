"""Client methods for the cluster's domain."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator, Sequence

import msgspec

from idunno.client.connection.base import Base, log, new_request
from idunno.features.domain import api
from idunno.features.domain.api import DomainInfo
from idunno.models.hosted.config import normal_host
from idunno.models.hosted.domain import Domain
from idunno.wire.calls import Empty


class Domains(Base):
    async def domain(self) -> DomainInfo:
        """Return the domain, with its host names and their certificates. For admins.

        Its name is "" if none is set.

        >>> [host.url for host in (await cluster.domain()).hosts]
        """
        return await self._call(api.SHOW, Empty())

    async def set_domain(
        self,
        name: str,
        *,
        email: str = "",
        acme_directory: str = "",
        acme_ca: str | os.PathLike[str] | None = None,
        certificate: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        proxies: Sequence[str] = (),
        https_port: int = 0,
        http_port: int = 0,
        yes: bool = False,
        told: Callable[[str], None] | None = None,
    ) -> DomainInfo:
        """Serve the API at https://NAME, and each web app at https://APP.NAME. For admins.

        Certificates are ordered by ACME, which accepts the CA's terms and can make the names of
        apps public. So the first order from a CA needs `yes`. Or give the files
        `certificate` and `key`, or the `proxies` that end TLS. Ports, the email and the CA stay as
        they are unless they are given. `told` gets notices. See `idunno docs domain`.

        Raises InvalidArgument, Conflict, and Unavailable with the cause if the setting cannot
        serve. The earlier one then serves on.

        >>> await cluster.set_domain("ml.example.com", certificate="chain.pem", key="key.pem")
        """
        from idunno.features.domain.client.files import read_ca, read_certificate
        from idunno.features.domain.client.trial import DomainTrial
        from idunno.features.domain.core import settings
        from idunno.planner.runs.options import as_names

        tell, before = told or log.warning, await self.domain()
        networks = tuple(network for one in as_names(proxies) for network in one.replace(",", " ").split())
        has_acme = bool(email or acme_directory or acme_ca)
        source = settings.source_of(has_acme=has_acme, has_files=bool(certificate or key), has_proxies=bool(networks))
        ca = await asyncio.to_thread(read_ca, acme_ca)
        asked = Domain(normal_host(name), source, https_port, http_port, email.strip(), acme_directory, ca, networks)
        active = msgspec.convert(before, Domain, from_attributes=True) if before.name else None
        domain = settings.completed(asked, active)
        given = await asyncio.to_thread(read_certificate, certificate, key, domain.name)
        if source == "acme" and domain.acme_directory != before.acme_directory:
            tell(settings.terms(domain.acme_directory))
            self._confirm("accept the terms of the CA", yes=yes)

        changed = await DomainTrial(self, domain, before, tell).run(given)
        info = await self._call(api.SHOW, Empty())
        for notice in _notices(info, given.chain):
            tell(notice)
        return msgspec.structs.replace(info, changed=changed)

    async def unset_domain(self) -> bool:
        """Remove the domain, and close its ports. Returns whether there was one. For admins.

        >>> await cluster.unset_domain()
        """
        return (await self._call(api.SET, api.Activation(None, new_request()))).changed


def _notices(info: DomainInfo, chain: str) -> Iterator[str]:
    from idunno.features.domain.core.certificates import missing_issuer

    if chain and (issuer := missing_issuer(chain)):
        yield (
            f"the file has no intermediates, so clients must trust {issuer} itself: unless that is a root CA, "
            "repeat the command with the whole chain, such as fullchain.pem"
        )
    yield from info.warnings()
    if public := sorted({host.model for host in info.hosts if host.public}):
        yield (
            f"warning: these apps are public, so they need no key at the domain either: {', '.join(public)}; "
            "`idunno config NAME --unset public` closes one"
        )
