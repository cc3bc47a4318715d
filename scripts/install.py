"""Installs pinned packages into this Python's environment: `install.py REQUIREMENT...`.

It uses uv, which is several times faster than pip, but does not read pip's configuration. So it
translates that. If a setting has no translation, or if uv fails, pip installs the packages.

It imports only the standard library, because the environment is still empty.
"""

from __future__ import annotations

import ast
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

CONSTRAINTS: Final = str(Path(__file__).parents[1] / "constraints.txt")
PIP: Final = (sys.executable, "-m", "pip", "--disable-pip-version-check")
SECTIONS: Final = ("global", "install", ":env:")
"""Those that apply to `pip install`. A later one overrides an earlier one."""
UV_VARIABLES: Final = {
    "index-url": "UV_DEFAULT_INDEX",
    "extra-index-url": "UV_INDEX",
    "find-links": "UV_FIND_LINKS",
    "trusted-host": "UV_INSECURE_HOST",
    "cert": "SSL_CERT_FILE",
    "client-cert": "SSL_CLIENT_CERT",
    "constraint": "UV_CONSTRAINT",
    "timeout": "UV_HTTP_TIMEOUT",
    "default-timeout": "UV_HTTP_TIMEOUT",
    "retries": "UV_HTTP_RETRIES",
    "no-cache-dir": "UV_NO_CACHE",
}
"""By pip's setting. They are variables and not options, since a URL may contain a password."""
LISTS: Final = {"extra-index-url": " ", "find-links": ",", "trusted-host": " ", "constraint": " "}
"""The settings with several values, and how uv separates those."""
IRRELEVANT: Final = {
    "break-system-packages",
    "config-file",
    "disable-pip-version-check",
    "no-input",
    "progress-bar",
    "quiet",
    "require-virtualenv",
    "root-user-action",
    "verbose",
}
"""These settings change neither what is installed nor where it comes from."""


class Untranslatable(Exception):
    """The reason why uv cannot be given pip's configuration."""


def pip_config(*words: str) -> str:
    audible = {**os.environ, "PIP_QUIET": "0"}  # or it prints nothing
    return subprocess.check_output([*PIP, "config", *words], env=audible, text=True)


def pip_settings() -> dict[str, str]:
    """The settings of `pip install`, from its files and variables. Raises Untranslatable."""
    values: dict[str, str] = {}
    for line in pip_config("list").splitlines():
        key, _, value = line.partition("=")
        if key.partition(".")[0] in SECTIONS:
            # It lists the value of each file, and not by precedence.
            values[key] = pip_config("get", key).strip() if key in values else ast.literal_eval(value)
    settings = {
        key.partition(".")[2]: values[key]
        for key in sorted(values, key=lambda key: SECTIONS.index(key.partition(".")[0]))
    }
    settings = {name: value for name, value in settings.items() if value and name not in IRRELEVANT}
    if unknown := sorted(settings.keys() - UV_VARIABLES.keys()):
        raise Untranslatable(f"uv would not obey its {', '.join(unknown)}")
    return settings


def uv_environment(settings: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """The variables with which uv uses the indexes and certificates of these settings."""
    variables = {name: value for name, value in environment.items() if not name.startswith("UV_")}
    variables |= {"UV_NO_CONFIG": "1", "UV_INDEX_STRATEGY": "unsafe-best-match"}  # as pip: all indexes are equal
    if bundle := settings.get("cert") or environment.get("REQUESTS_CA_BUNDLE") or environment.get("CURL_CA_BUNDLE"):
        variables["SSL_CERT_FILE"] = bundle
        variables.pop("SSL_CERT_DIR", None)  # uv would trust that too
    for name, value in settings.items():
        variables[UV_VARIABLES[name]] = LISTS[name].join(value.split()) if name in LISTS else value
    return variables


def pip_install(arguments: Sequence[str]) -> bool:
    command = [*PIP, "install", "--quiet", "--no-compile", "--constraint", CONSTRAINTS, *arguments]
    return subprocess.call(command) == 0


def uv_install(arguments: Sequence[str], settings: Mapping[str, str]) -> bool:
    # An option would replace the variable, so pip's own constraints go beside ours.
    files = [CONSTRAINTS, *settings.get("constraint", "").split()]
    options = ["--quiet", "--python", sys.executable, *(f"--constraint={file}" for file in files)]
    with tempfile.TemporaryDirectory(dir=sys.prefix) as folder:  # /tmp may be mounted noexec
        if not pip_install(["--target", folder, "uv"]):
            return False
        command = [f"{folder}/bin/uv", "pip", "install", *options, *arguments]
        return subprocess.call(command, env=uv_environment(settings, os.environ)) == 0


def install(arguments: Sequence[str]) -> bool:
    try:
        if uv_install(arguments, pip_settings()):
            return True
        print("pip installs the packages, because uv has failed", flush=True)
    except Untranslatable as reason:
        print(f"pip installs the packages, because {reason}", flush=True)
    return pip_install(arguments)


if __name__ == "__main__":
    sys.exit(0 if install(sys.argv[1:]) else 1)
