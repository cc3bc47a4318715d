# A broker's settings in a node's environment: IDUNNO_KAFKA_PASSWORD, IDUNNO_REDIS_PASSWORD etc.
from __future__ import annotations

import os
from pathlib import Path

from idunno.plugins.connectors.interface import InvalidArgument, document_text
from idunno.plugins.connectors.interface.brokers import Address


def read_environment(address: Address, usual: dict[str, str | None]) -> dict[str, str]:
    """The settings that are set. `usual` has each setting's name, and the variable in which the
    broker's own tools look for it. Raises InvalidArgument."""
    found = {}
    for name, fallback in usual.items():
        variable = address.variable(name)
        value = os.environ.get(variable)
        if not value and (path := os.environ.get(f"{variable}_FILE")):
            value = read_file(path, f"{variable}_FILE").rstrip("\r\n")
        if not value and fallback and "profile" not in address.settings:
            value = os.environ.get(fallback)
        if value:
            found[name] = value
    if "profile" in address.settings and not found:
        raise InvalidArgument(
            f"this node has no profile {address.settings['profile']}: "
            f"set {' or '.join(map(address.variable, usual))} in its environment"
        )
    return found


def read_file(path: str, variable: str) -> str:
    """The error omits the path, which may be a secret in the wrong variable."""
    try:
        return document_text(Path(path).read_bytes())
    except OSError as error:
        raise InvalidArgument(f"cannot read the file that {variable} names: {error.strerror}") from None
    except UnicodeDecodeError:
        raise InvalidArgument(f"the file that {variable} names must be UTF-8 text") from None
