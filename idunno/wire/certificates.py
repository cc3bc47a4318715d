# Certificates of the cluster's own CA, and the TLS contexts made from them.
#
# Rule 1: TLS 1.3 only, and both sides verify under the cluster's CA. Host names are not checked,
#         because addresses change. Dates are not checked, because some boards have no clock. The
#         roster decides by fingerprint which peers are known.
# Rule 2: only the key is taken from a signing request, after its proof of possession. The CA
#         decides every name. Only a node's certificate for HTTP names hosts.
# Rule 3: only a node's certificate may serve, so a user who holds a certificate cannot pose as a
#         node.
# Rule 4: functions that make or parse certificates import `cryptography.x509` when they are called.
#         A node that starts does neither, and with the import the others would wait a tenth longer
#         until they see it.
from __future__ import annotations

import datetime
import hashlib
import ssl
from collections.abc import Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from idunno.base.errors import InvalidArgument
from idunno.wire.calls import Role

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

PEM_BYTES_MAX: Final = 16 * 1024
"""A request or certificate with a P-256 key has about 1 KiB."""

# A hundred years, and fixed, so that no clock is read. Nothing here checks the dates, but other
# programs may.
_NOT_BEFORE: Final = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
_NOT_AFTER: Final = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)

_X509_V_FLAG_NO_CHECK_TIME: Final = 0x200000  # openssl/x509_vfy.h; Python's ssl has no name for it


def make_ca() -> tuple[bytes, bytes]:
    """A new CA: its certificate and its private key, both PEM. Keep the key at mode 0600."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    name = _name("idunno cluster CA")
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        _builder(name, name, key.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM), _private_pem(key)


def make_key() -> bytes:
    """A new private key (PEM)."""
    from cryptography.hazmat.primitives.asymmetric import ec

    return _private_pem(ec.generate_private_key(ec.SECP256R1()))


def make_key_and_csr(common_name: str) -> tuple[bytes, bytes]:
    """A new private key and a request to certify it, both PEM."""
    key_pem = make_key()
    return key_pem, make_csr(key_pem, common_name)


def make_csr(key_pem: bytes, common_name: str) -> bytes:
    """A request (PEM) to certify that key. Raises InvalidArgument if it is not a key that idunno
    makes."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    try:
        key = serialization.load_pem_private_key(key_pem, None)
    except (ValueError, TypeError) as error:
        raise InvalidArgument(f"this is not a private key: {error}") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise InvalidArgument("this private key is not of a type that idunno creates")
    request = x509.CertificateSigningRequestBuilder().subject_name(_name(common_name)).sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM)


def sign(ca_cert_pem: bytes, ca_key_pem: bytes, csr_pem: bytes, *, common_name: str, role: Role) -> bytes:
    """A certificate (PEM) for the key in `csr_pem`, naming `common_name` and, as organizational
    unit, the role.

    Raises InvalidArgument for a request that is malformed, unproven or holds another kind of key
    than P-256.
    """
    from cryptography import x509
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

    request = _load_csr(csr_pem)
    subject = x509.Name([*_name(common_name), x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, role.value)])
    purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if role is Role.NODE:
        purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
    return _issue(ca_cert_pem, ca_key_pem, subject, request.public_key(), x509.ExtendedKeyUsage(purposes))


def sign_for_hosts(ca_cert_pem: bytes, ca_key_pem: bytes, cert_pem: bytes, hosts: Sequence[str]) -> bytes:
    """A certificate (PEM) for the key of `cert_pem` that can only serve. It names these hosts and
    addresses; the first is also its common name."""
    from cryptography import x509
    from cryptography.x509.oid import ExtendedKeyUsageOID

    def general_name(host: str) -> x509.GeneralName:
        try:
            return x509.IPAddress(ip_address(host))
        except ValueError:
            return x509.DNSName(host)

    key = x509.load_pem_x509_certificate(cert_pem).public_key()
    purposes = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    names = x509.SubjectAlternativeName(map(general_name, hosts))
    return _issue(ca_cert_pem, ca_key_pem, _name(hosts[0]), key, purposes, names)


def _builder(subject: x509.Name, issuer: x509.Name, key: CertificatePublicKeyTypes) -> x509.CertificateBuilder:
    from cryptography import x509

    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(key)
    return builder.serial_number(x509.random_serial_number()).not_valid_before(_NOT_BEFORE).not_valid_after(_NOT_AFTER)


def _issue(
    ca_cert_pem: bytes,
    ca_key_pem: bytes,
    subject: x509.Name,
    key: CertificatePublicKeyTypes,
    *extensions: x509.ExtensionType,
) -> bytes:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    ca_key = serialization.load_pem_private_key(ca_key_pem, None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey), "the CA's key is made by make_ca"
    builder = _builder(subject, x509.load_pem_x509_certificate(ca_cert_pem).subject, key)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    for extension in (*extensions, x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key())):
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(ca_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def is_key_of(cert_pem: bytes, key_pem: bytes) -> bool:
    """Whether this private key belongs to the certificate."""
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization

    try:
        key = serialization.load_pem_private_key(key_pem, None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        return False
    return key.public_key() == x509.load_pem_x509_certificate(cert_pem).public_key()


def sign_statement(key_pem: bytes, statement: bytes) -> bytes:
    """A signature (ECDSA, SHA-256) by a CA's private key."""
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = serialization.load_pem_private_key(key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey), "the CA's key is made by make_ca"
    return key.sign(statement, ec.ECDSA(hashes.SHA256()))


def is_signed_by(cert_pem: bytes, statement: bytes, signature: bytes) -> bool:
    """Whether the holder of this certificate's key signed the statement."""
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec

    key = x509.load_pem_x509_certificate(cert_pem).public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return False
    try:
        key.verify(signature, statement, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


def fingerprint(cert_pem_or_der: bytes) -> bytes:
    """SHA-256 of the certificate's DER. Raises InvalidArgument for PEM without a certificate."""
    if cert_pem_or_der.lstrip().startswith(b"-----"):
        try:
            cert_pem_or_der = ssl.PEM_cert_to_DER_cert(cert_pem_or_der.decode("ascii"))
        except ValueError as error:
            raise InvalidArgument(f"not a certificate: {error}") from None
    return hashlib.sha256(cert_pem_or_der).digest()


def key_fingerprint(csr_pem: bytes) -> bytes:
    """SHA-256 of a request's public key (SPKI, DER). It is equal when the same key enrols again.
    Raises InvalidArgument."""
    from cryptography.hazmat.primitives import serialization

    key = _load_csr(csr_pem).public_key()
    der = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).digest()


def server_context(cert_path: str, key_path: str, ca_pem: bytes) -> ssl.SSLContext:
    """The context of a node's server. It shows the node's certificate, and verifies the client's
    under the CA if the client shows one.

    Raises InvalidArgument if the files are not a certificate with its key.
    """
    context = _context(ssl.PROTOCOL_TLS_SERVER, cert_path, key_path, ca_pem)
    # Newcomers have no certificate yet. They may call only methods for ANYONE.
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0  # no resumption: every connection shows and proves its certificate
    return context


def client_context(cert_path: str | None, key_path: str | None, ca_pem: bytes | None) -> ssl.SSLContext:
    """The context for connecting to nodes. Without a certificate the client is anonymous. Without
    `ca_pem` no node is verified: use that only for the first Hello, whose response proves itself by
    the token. Raises InvalidArgument as server_context does.
    """
    context = _context(ssl.PROTOCOL_TLS_CLIENT, cert_path, key_path, ca_pem)
    context.verify_mode = ssl.CERT_REQUIRED if ca_pem is not None else ssl.CERT_NONE
    return context


def _context(protocol: int, cert_path: str | None, key_path: str | None, ca_pem: bytes | None) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_flags = ssl.VerifyFlags(context.verify_flags | _X509_V_FLAG_NO_CHECK_TIME)
    try:
        if ca_pem is not None:
            context.load_verify_locations(cadata=ca_pem.decode("ascii"))
        if cert_path is not None:
            context.load_cert_chain(cert_path, key_path)
    except (ssl.SSLError, ValueError) as error:
        raise InvalidArgument(f"{cert_path or 'the CA'}: no usable certificate: {error}") from None
    except OSError as error:
        raise InvalidArgument(f"{cert_path} or {key_path}: {error.strerror}; join or log in again") from None
    return context


def _load_csr(csr_pem: bytes) -> x509.CertificateSigningRequest:
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric import ec

    if len(csr_pem) > PEM_BYTES_MAX:
        raise InvalidArgument(f"a certificate request of {len(csr_pem)} bytes: at most {PEM_BYTES_MAX}")
    try:
        request = x509.load_pem_x509_csr(csr_pem)
        proven = request.is_signature_valid
        key = request.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise InvalidArgument(f"not a certificate request: {error}") from None
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise InvalidArgument("the certificate request has a key that is not P-256")
    if not proven:
        raise InvalidArgument("the certificate request is not signed with its own key")
    return request


def _name(common_name: str) -> x509.Name:
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    try:
        return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    except ValueError:
        raise InvalidArgument(
            f"{common_name[:80]!r} cannot be the name in a certificate: use 1 to 64 characters"
        ) from None


def _private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    from cryptography.hazmat.primitives import serialization

    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
