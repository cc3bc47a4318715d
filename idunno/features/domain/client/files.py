"""Reads the PEM files that `domain set` is given."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.os_errors import reason
from idunno.base.text import document_text
from idunno.features.domain.core.certificates import certificates_in, check_given, pem_of, record_of

FILE_BYTES_MAX: Final = 280_000
"""More than a system's whole bundle of CAs."""

type File = str | os.PathLike[str]


@dataclass(frozen=True)
class GivenCertificate:
    """An admin's certificate and its key, as PEM; empty for the other sources."""

    names: tuple[str, ...] = ()
    chain: str = ""
    key: str = field(default="", repr=False)


def read_certificate(certificate: File | None, key: File | None, domain: str) -> GivenCertificate:
    """Raises InvalidArgument."""
    if certificate is None and key is None:
        return GivenCertificate()
    if certificate is None or key is None:
        raise InvalidArgument("a certificate needs its key: give `--certificate FILE --key FILE`, also for one file")
    key_pem = _read(key)
    record = record_of(_read(certificate), key_pem)
    check_given(record, domain, int(time.time() * 1000))
    return GivenCertificate(record.names, record.chain, key_pem)


def read_ca(file: File | None) -> str:
    """Only its certificates, since the setting is no secret. Raises InvalidArgument."""
    return "" if file is None else pem_of(certificates_in(_read(file)))


def _read(file: File) -> str:
    if "-----BEGIN" in os.fspath(file):  # an error must not quote a key
        raise InvalidArgument("that is the content of a PEM file: give its path")
    try:
        with Path(file).expanduser().open("rb") as opened:
            content = opened.read(FILE_BYTES_MAX + 1)
        if len(content) > FILE_BYTES_MAX:
            raise InvalidArgument(f"{file} has over {FILE_BYTES_MAX:,} bytes: give a PEM file with only what is needed")
        return "\n".join(line.strip() for line in _text_of(content).splitlines() if line.strip())
    except OSError as error:
        raise InvalidArgument(f"{file} cannot be read ({reason(error)}): check its path and rights") from None
    except UnicodeError:
        raise InvalidArgument(f"{file} is not PEM text: convert DER or PKCS #12 with `openssl`") from None


def _text_of(content: bytes) -> str:
    """The text of a PEM file. Its blocks are ASCII, but `openssl pkcs12` writes names in Latin-1
    beside them. Raises UnicodeError."""
    return content.decode("ascii", "ignore") if b"-----BEGIN" in content else document_text(content)
