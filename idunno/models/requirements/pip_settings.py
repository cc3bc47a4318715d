# Reads where packages come from in this machine's pip configuration.
#
# Why: the resolver is sandboxed, so the node must know which files it needs. It gets the settings
#      as environment variables, and does not read the configuration itself.
from __future__ import annotations

import configparser
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text

INDEXES: Final = ("index-url", "extra-index-url")
WITH_FILES: Final = (*INDEXES, "find-links", "cert", "client-cert", "constraint")
TAKEN: Final = (*WITH_FILES, "no-index", "trusted-host", "proxy", "timeout", "retries", "pre", "keyring-provider")
DEFAULTS: Final = {"timeout": "10", "retries": "3"}
"""Less than pip's 15 s and 5: a user waits for a deploy, and other workers try again."""
PROXIES: Final = ("http_proxy", "https_proxy", "all_proxy", "no_proxy")
FILE_VARIABLES: Final = ("SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NETRC")
NAME_SERVICE: Final = ("/etc/resolv.conf", "/etc/hosts", "/etc/host.conf", "/etc/nsswitch.conf", "/etc/gai.conf")


class PipSettings(NamedTuple):
    variables: dict[str, str]
    read: list[str]

    def places(self) -> list[str]:
        """The URLs and folders in which pip looks for packages, besides its default."""
        names = ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_FIND_LINKS")
        return [place for name in names for place in self.variables.get(name, "").split()]


def pip_settings(variables: Mapping[str, str], whose: str = "the worker's") -> PipSettings:
    """`variables`: those of the node or client. Raises InvalidArgument for a configuration that pip
    cannot read."""
    home = variables.get("HOME") or os.path.expanduser("~")
    named = [(name[4:], value) for name, value in variables.items() if name.startswith("PIP_") and value]
    settings = dict(DEFAULTS)
    for name, value in [*_configured(_files(variables, home), whose), *named]:
        key = name.lower().replace("_", "-").replace("default-timeout", "timeout")
        if key in TAKEN:
            settings[key] = " ".join(home + one[1:] if one.startswith("~/") else one for one in value.split())
    kept = {name: value for name, value in variables.items() if name.lower() in PROXIES or name in FILE_VARIABLES}
    kept.setdefault("NETRC", f"{home}/.netrc")
    read = [*NAME_SERVICE, *(kept[name] for name in FILE_VARIABLES if name in kept)]
    for key in WITH_FILES:
        for one in settings.get(key, "").split():
            path = (unquote(urlsplit(one).path) if one.startswith("file:") else one).rstrip("/")
            if os.path.isabs(path):
                # The files of a mirror lie beside its folder of pages.
                read.append(path.removesuffix("/simple") if key in INDEXES else path)
    told = {f"PIP_{key.upper().replace('-', '_')}": value for key, value in settings.items()}
    return PipSettings({**kept, **told}, read)


def _files(variables: Mapping[str, str], home: str) -> list[str]:
    """As pip's manual lists them, lowest precedence first."""
    named = variables.get("PIP_CONFIG_FILE", "")
    if named == os.devnull:
        return []
    shared = [f"{folder}/pip/pip.conf" for folder in (variables.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")]
    own = [f"{home}/.pip/pip.conf", f"{variables.get('XDG_CONFIG_HOME') or f'{home}/.config'}/pip/pip.conf"]
    return [*shared, "/etc/pip.conf", *([] if os.path.exists(named) else own), f"{sys.prefix}/pip.conf", named]


def _configured(files: list[str], whose: str) -> list[tuple[str, str]]:
    parser = configparser.RawConfigParser()
    for file in files:
        try:
            with suppress(OSError), open(file, "rb") as opened:  # pip skips a file that it cannot open
                parser.read_string(document_text(opened.read()))
        except (configparser.Error, UnicodeDecodeError):  # its text would quote a line, and so a password
            raise InvalidArgument(f"{whose} {file} is not a valid pip configuration: see `pip config list`") from None
    return [one for part in ("global", "install", "download") if part in parser for one in parser.items(part)]
