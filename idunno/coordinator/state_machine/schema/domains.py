"""The domain, its certificates and their commands, from state machine version 10 on."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, get_args

import msgspec

from idunno.coordinator.state_machine.schema.records import Record
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.models.hosted.domain import DOMAIN_SINCE, Domain, covers

KEY_HOLDER: Final = "(domain)@local"
"""The owner of the private keys among the secrets. Each is sealed as {KEY_FIELD: its PEM}."""
KEY_FIELD: Final = "key"
GIVEN: Final = "given"
"""The id of the certificate that an admin has given."""
ACCOUNT: Final = "account"
"""The name of the ACME account's key."""
TRIAL_MS: Final = 20 * 60_000
"""After this, the leader ends a trial."""


class CertificateRecord(Record, frozen=True):
    """A certificate. Its key is the secret of KEY_HOLDER that has its id as the name."""

    names: tuple[str, ...]  # in lower case; an ordered one has one
    chain: str  # PEM
    not_before_ms: int
    not_after_ms: int
    directory: str = ""  # of the CA; "": an admin has given it

    @property
    def id(self) -> str:
        return f"{self.names[0]} {self.directory}" if self.directory else GIVEN


class DomainRecord(Record, frozen=True):
    """The setting that serves, and the one that `domain set` is checking."""

    active: Domain | None = None
    trial: Domain | None = None
    trial_ms: int = 0  # when that began
    exposed: tuple[str, ...] = ()  # the names of the keys that a removed node had


class OrdersRecord(Record, frozen=True):
    """What the leader knows of its orders."""

    serial: int = 0  # counts the changes
    history: bytes = b""  # only features/domain/ reads it
    challenges: dict[str, str] = msgspec.field(default_factory=dict)  # the key authorization of each open token


class TryDomain(Record, frozen=True, tag="try-domain"):
    """The start of a trial, which replaces any other, or the end of this one."""

    domain: Domain
    end: bool = False


class SetDomain(Record, frozen=True, tag="set-domain"):
    """The activation of the trial's setting. None removes the domain."""

    domain: Domain | None
    certificate: CertificateRecord | None = None  # if its source is "files"
    sealed_key: bytes = b""


class SetOrders(Record, frozen=True, tag="set-orders"):
    """A step of the leader's orders. It is refused unless `orders` has the next serial."""

    orders: OrdersRecord
    certificate: CertificateRecord | None = None
    sealed_key: bytes = b""  # of that certificate
    sealed_account: bytes = b""  # a new key of the account
    dropped: tuple[str, ...] = ()  # the ids of certificates


DomainCommand = TryDomain | SetDomain | SetOrders
SINCE: Final = dict.fromkeys(get_args(DomainCommand), DOMAIN_SINCE)


class DomainTable:
    """The state of the domain. A snapshot has at most one row for `record`, and for `orders`."""

    def __init__(
        self,
        record: Iterable[DomainRecord] = (),
        orders: Iterable[OrdersRecord] = (),
        certificates: Iterable[CertificateRecord] = (),
    ) -> None:
        self.record = next(iter(record), DomainRecord())
        self.orders = next(iter(orders), OrdersRecord())
        self.certificates = {one.id: one for one in certificates}

    def capture(self) -> Iterator[Row]:
        rows: list[Row] = [("certificate", one, 1 + len(one.chain) // 100) for one in self.certificates.values()]
        if self.record != DomainRecord():
            rows.append(("domain", self.record, 1))
        if self.orders.serial:
            rows.append(("orders", self.orders, 1))
        return iter(rows)

    @property
    def active(self) -> Domain | None:
        return self.record.active

    def settings(self) -> list[Domain]:
        """The active one, and that of a trial."""
        return [one for one in (self.record.active, self.record.trial) if one is not None]

    def certificates_of(self, domain: Domain) -> list[CertificateRecord]:
        """Those that serve while this setting is active."""
        if domain.source == "proxy":
            return []
        return [one for one in self.certificates.values() if one.directory == domain.acme_directory]

    def certificate_for(self, domain: Domain, host: str) -> CertificateRecord | None:
        found = self.certificates.get(GIVEN if domain.source == "files" else f"{host} {domain.acme_directory}")
        return found if found is not None and covers(found.names, host) else None
