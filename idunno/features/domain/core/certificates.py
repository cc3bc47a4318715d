"""Reads a certificate and its key, and checks that they can serve."""

from __future__ import annotations

from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.base.times import iso_time
from idunno.coordinator.state_machine.schema.domains import CertificateRecord
from idunno.models.hosted.domain import covers

CLOCKS_DIFFER_MS: Final = 5 * 60_000
_PEM: Final = serialization.Encoding.PEM


def record_of(chain_pem: str, key_pem: str, directory: str = "") -> CertificateRecord:
    """The key's certificate may be anywhere in the chain, also beside one that it renews. Raises
    InvalidArgument."""
    chain, public_key = certificates_in(chain_pem), _key_in(key_pem).public_key()
    leaves = [one for one in chain if one.public_key() == public_key]
    if not leaves:
        raise InvalidArgument("the key does not match the certificate: give the key with which it was requested")
    leaf = max(leaves, key=lambda one: one.not_valid_after_utc)
    _check_usage(leaf)
    issuers = [one for one in chain if one not in leaves]
    not_before_ms = int(leaf.not_valid_before_utc.timestamp() * 1000)
    not_after_ms = int(leaf.not_valid_after_utc.timestamp() * 1000)
    return CertificateRecord(_names_of(leaf), pem_of([leaf, *issuers]), not_before_ms, not_after_ms, directory)


def check_given(record: CertificateRecord, domain: str, now_ms: int) -> None:
    """Raises InvalidArgument if browsers would refuse it at all of the domain's hosts."""
    if record.not_after_ms <= now_ms:
        raise InvalidArgument(f"the certificate expired at {iso_time(record.not_after_ms)}: give a renewed one")
    if record.not_before_ms > now_ms + CLOCKS_DIFFER_MS:
        raise InvalidArgument(f"the certificate is not valid before {iso_time(record.not_before_ms)}: give it then")
    has_subdomain = any(name.partition(".")[2] == domain for name in record.names)
    if not covers(record.names, domain) and not has_subdomain:
        raise InvalidArgument(f"the certificate is for {some_of(record.names)}: give one for {domain} and *.{domain}")


def missing_issuer(chain_pem: str) -> str:
    """The name of the first certificate's issuer, unless the chain has it."""
    chain = certificates_in(chain_pem)
    return "" if any(one.subject == chain[0].issuer for one in chain) else chain[0].issuer.rfc4514_string()


def check_renewal(old_chain: str, new_chain: str) -> None:
    """Raises InvalidArgument if the old chain shows that the new one is incomplete."""
    intermediates = [one.subject.rfc4514_string() for one in certificates_in(old_chain) if one.subject != one.issuer]
    if (issuer := missing_issuer(new_chain)) and issuer in intermediates:
        raise InvalidArgument(f"the file lacks the intermediate {issuer}: give the whole chain, such as fullchain.pem")


def certificates_in(pem: str) -> list[x509.Certificate]:
    """Other blocks, such as a key, are left out. Raises InvalidArgument."""
    try:
        return x509.load_pem_x509_certificates(pem.encode())
    except ValueError:
        raise InvalidArgument(
            "the certificate's file has no valid BEGIN CERTIFICATE block: give a PEM file, such as fullchain.pem"
        ) from None


def pem_of(certificates: list[x509.Certificate]) -> str:
    return b"".join(one.public_bytes(_PEM) for one in certificates).decode()


def normal_key(pem: str) -> str:
    """The key alone, in one form, so that equal keys are equal secrets. Raises InvalidArgument."""
    return _key_in(pem).private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()


def _key_in(pem: str) -> PrivateKeyTypes:
    if "BEGIN ENCRYPTED PRIVATE KEY" in pem or "Proc-Type: 4,ENCRYPTED" in pem:
        raise InvalidArgument("the key has a passphrase: `openssl pkey -in KEY -out plain.key` removes it")
    try:
        return serialization.load_pem_private_key(pem.encode(), password=None)
    except TypeError, ValueError, UnsupportedAlgorithm:
        raise InvalidArgument(
            "the key's file has no valid PRIVATE KEY block: give a PEM file, such as privkey.pem"
        ) from None


def _check_usage(certificate: x509.Certificate) -> None:
    for usage in (one.value for one in certificate.extensions if isinstance(one.value, x509.ExtendedKeyUsage)):
        if ExtendedKeyUsageOID.SERVER_AUTH not in usage:
            raise InvalidArgument("the certificate is not for a server: request one with the key usage serverAuth")


def _names_of(certificate: x509.Certificate) -> tuple[str, ...]:
    listed = [one.value for one in certificate.extensions if isinstance(one.value, x509.SubjectAlternativeName)]
    names = tuple(name.lower() for one in listed for name in one.get_values_for_type(x509.DNSName))
    if not names:
        raise InvalidArgument(
            "the certificate has no host name in subjectAltName, and browsers ignore its common name: request a new one"
        )
    return names
