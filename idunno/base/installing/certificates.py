"""Where this machine's CA certificates are installed."""

from __future__ import annotations

import os
from typing import Final

DEBIAN_BUNDLE: Final = "ca-certificates.crt"
"""In OpenSSL's folder. uv's Python expects /etc/ssl/cert.pem, which Debian and Ubuntu lack."""


def system_ca_file() -> str | None:
    """The file with the system's CAs, whatever the environment says."""
    import ssl

    paths = ssl.get_default_verify_paths()
    return next(filter(os.path.isfile, (paths.openssl_cafile, f"{paths.openssl_capath}/{DEBIAN_BUNDLE}")), None)


def trusted_ca_file() -> str | None:
    """The file with the CAs that this process trusts, for libraries that cannot use a folder."""
    import ssl

    is_chosen = "SSL_CERT_FILE" in os.environ or "SSL_CERT_DIR" in os.environ
    return ssl.get_default_verify_paths().cafile if is_chosen else system_ca_file()
