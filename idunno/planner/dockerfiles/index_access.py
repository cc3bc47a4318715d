# Gives a build the user's package index, certificates and proxy.
#
# Rule 1: they are build secrets, so no layer and no history has them.
# Rule 2: a setting that names a folder or list on this machine is left out, with a note.
from __future__ import annotations

import netrc
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from idunno.base.installing.certificates import trusted_ca_file
from idunno.base.text import some_of
from idunno.models.requirements import indexes
from idunno.models.requirements.pip_settings import DEFAULTS, FILE_VARIABLES, pip_settings
from idunno.planner.dockerfiles import torch_index
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.syntax import SECRETS

INDEX: Final = "index"
"""The id of the secret that is a shell script, and sets the variables."""
TOKEN_MIN: Final = 16
"""In characters. A shorter name without a password is a user's."""
_PLACES: Final = ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_FIND_LINKS", "PIP_CONSTRAINT")
_BUNDLES: Final = ("PIP_CERT", "SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO")
_OF_TOOLS: Final = re.compile(
    r"UV_(DEFAULT_INDEX|(EXTRA_)?INDEX\w*|INSECURE_HOST|HTTP_TIMEOUT)|POETRY_HTTP_BASIC_\w+|PDM_PYPI_\w+"
    r"|PIPENV_PYPI_MIRROR",
    re.ASCII,
)
_ALIKE: Final = {
    "PIP_INDEX_URL": ("UV_INDEX_URL", "PIPENV_PYPI_MIRROR", "PDM_PYPI_URL"),
    "PIP_EXTRA_INDEX_URL": ("UV_EXTRA_INDEX_URL",),
    "PIP_TRUSTED_HOST": ("UV_INSECURE_HOST",),
}
"""How other installers call pip's settings."""
_URL: Final = re.compile(r"""https?://[^\s"']+""")
_LOGIN: Final = re.compile(r"""https?://([^\s/:@"']+)(?::([^\s/"']*))?@([\w.-]+)""")
_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


@dataclass(slots=True)
class IndexAccess:
    """The secrets of a build by their ids, and the words that its output must not show."""

    secrets: dict[str, bytes] = field(default_factory=dict)
    hidden: set[str] = field(default_factory=set)
    has_proxy: bool = False


def index_access(project: Project, lists: str, environment: Mapping[str, str]) -> IndexAccess:
    """`lists`: the text of the project's lists. Raises InvalidArgument."""
    settings, access = pip_settings(environment, "your").variables, IndexAccess()
    variables = _reachable(project, settings)
    for name, others in _ALIKE.items():
        variables |= dict.fromkeys(others, variables[name]) if name in variables else {}
    variables |= {name: value for name, value in environment.items() if _OF_TOOLS.fullmatch(name)}
    if _URL.match(of_torch := environment.get(torch_index.VARIABLE, "").strip()):
        variables[torch_index.VARIABLE] = of_torch
    named = _named_in(project, lists, environment)
    urls = " ".join([*variables.values(), *named.values(), lists])

    if bundle := _certificates(project, settings):
        access.secrets["ca"] = bundle
        variables |= dict.fromkeys(_BUNDLES, f"{SECRETS}/ca")
    if key := _content(project, settings.get("PIP_CLIENT_CERT", "")):
        access.secrets["client"] = key
        variables |= dict.fromkeys(("PIP_CLIENT_CERT", "SSL_CLIENT_CERT"), f"{SECRETS}/client")
    if logins := _logins(project, settings["NETRC"], urls):
        entries = (f"machine {host} login {user} password {word}\n" for host, (user, word) in logins.items())
        access.secrets["netrc"] = "".join(entries).encode()
        variables["NETRC"] = f"{SECRETS}/netrc"
    if exports := [f"export {name}={shlex.quote(value)}\n" for name, value in (variables | named).items()]:
        access.secrets = {INDEX: "".join(exports).encode(errors="surrogateescape"), **access.secrets}

    access.hidden.update(credentials_in(urls), named.values(), (word for _, word in logins.values()))
    access.hidden.update(value for name, value in variables.items() if name.endswith("PASSWORD"))
    for url in filter(indexes.private, _URL.findall(" ".join(variables.values()))):
        access.hidden.update(re.findall(r"(?<=/)[\w=-]{16,}(?=/|$)", url))  # some indexes have a token in their path
    access.has_proxy = any(name.lower() == "http_proxy" for name in variables)
    return access


def credentials_in(text: str) -> Iterator[str]:
    """The passwords and tokens that are written out in URLs."""
    words = [password or user for user, password, _ in _LOGIN.findall(text) if password or len(user) >= TOKEN_MIN]
    words += re.findall(r"""(?i)[?&][\w-]*(?:token|key|sig\w*)=([^\s&"']+)""", text)
    for word in words:
        if not word.startswith("$"):
            yield from (word, unquote(word))


def _reachable(project: Project, settings: Mapping[str, str]) -> dict[str, str]:
    """The settings that work within a build (rule 2)."""
    variables = {
        name: one for name, one in settings.items() if name not in (*FILE_VARIABLES, "PIP_CERT", "PIP_CLIENT_CERT")
    }
    for key, value in DEFAULTS.items():  # a worker's impatience does not suit a build
        if variables[f"PIP_{key.upper()}"] == value:
            del variables[f"PIP_{key.upper()}"]
    local: list[str] = []
    for name in _PLACES:
        places = variables.pop(name, "").split()
        local += [one for one in places if not _URL.match(one)]
        if remote := list(filter(_URL.match, places)):
            variables[name] = " ".join(remote)
    if local:
        project.notes.append(f"pip's settings name {some_of(local, 3)}, which a build cannot read, so it does without")
    has_lost_index = "PIP_INDEX_URL" in settings and "PIP_INDEX_URL" not in variables
    has_lost_links = local and "PIP_FIND_LINKS" not in variables and variables.pop("PIP_NO_INDEX", "")
    if has_lost_index or has_lost_links:
        project.warn("pip's packages are a folder on this machine, so the build uses PyPI: set PIP_INDEX_URL")
    if variables.pop("PIP_KEYRING_PROVIDER", "disabled") != "disabled":
        project.notes.append("a build has no keyring: put the index's password into ~/.netrc")
    return variables


def _named_in(project: Project, lists: str, environment: Mapping[str, str]) -> dict[str, str]:
    """The variables that installers expand in a list, as in https://${TOKEN}@host."""
    names = set(re.findall(r"\$\{?([A-Z_][A-Z0-9_]*)", " ".join(_URL.findall(lists))))
    names.update(re.findall(r"""(?:url|-i)[ ="':]+\$\{([A-Z_][A-Z0-9_]*)\}""", lists))
    if unset := sorted(names - environment.keys()):
        project.warn(f"the list of packages reads {some_of(unset)}, which is not set: export it")
    if given := sorted(names & environment.keys()):
        project.notes.append(f"the build gets {', '.join(given)}, which the list of packages reads")
    return {name: environment[name] for name in given}


def _certificates(project: Project, settings: Mapping[str, str]) -> bytes:
    """The user's, with the public ones: one bundle serves all installers and hosts."""
    files = dict.fromkeys(settings[name] for name in _BUNDLES if settings.get(name))
    own = b"".join(_content(project, file) for file in files)
    if not own:
        return b""
    public = _content(project, trusted_ca_file() or "")
    return b"".join(one + b"\n" for one in dict.fromkeys(_CERTIFICATE.findall(own + public)))


def _content(project: Project, file: str) -> bytes:
    try:
        return Path(file).read_bytes() if file else b""
    except OSError as error:
        project.notes.append(f"the build does without the certificates in {file}: {error.strerror}")
        return b""


def _logins(project: Project, file: str, urls: str) -> dict[str, tuple[str, str]]:
    """By host, for those in `urls` only. A lock has URLs without their credentials."""
    hosts = set(re.findall(r"://(?:[^\s/]*@)?([\w.-]+)", urls))
    logins = {}
    try:
        logins = {
            host: (user, word or "") for host, (user, _, word) in netrc.netrc(file).hosts.items() if host in hosts
        }
    except FileNotFoundError:
        pass
    except netrc.NetrcParseError, OSError, UnicodeDecodeError:  # its text may quote a password
        project.notes.append(f"the build does without {file}, which cannot be read")
    written = {(host, unquote(user), unquote(word)) for user, word, host in _LOGIN.findall(urls)}
    for host, user, word in sorted(written):
        is_only_one = sum(other[0] == host for other in written) == 1
        if is_only_one and word and not re.search(r"""[\s$"\\]""", user + word):
            logins[host] = user, word
    return logins
