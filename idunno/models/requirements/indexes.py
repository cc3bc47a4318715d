# The package indexes that projects name.
#
# Rule 1: of a private URL, only the host is shown or stored. A token may be anywhere else in it.
from __future__ import annotations

import hashlib
import re
from typing import Final

_PYPI: Final = ("pypi.org", "pypi.python.org", "files.pythonhosted.org")
_PUBLIC: Final = re.compile(
    r"download(-r2)?\.pytorch\.org|data\.pyg\.org|(www\.)?piwheels\.org|pypi(\.ngc)?\.nvidia\.com"
    r"|pypi\.tuna\.tsinghua\.edu\.cn|pypi\.douban(io)?\.com|repo\.huaweicloud\.com"
)
"""Mirrors of PyPI, and indexes with other builds of its packages: a name means the same there."""
_MIRROR: Final = re.compile(r"(pypi[.-])?mirrors?\.[^/]+(/(repository|pypi|web|simple))*")
"""The host and path by which an index calls itself a mirror."""
_CUDA: Final = re.compile(r"nvidia-(cublas|cudnn|cuda-\w+)(-cu\d+)?|cuda-toolkit")
_CPU_BUILD: Final = re.compile(r"\+cpu|%2Bcpu|/whl/cpu")
_CPU_INDEX: Final = (
    "run `pip config set global.extra-index-url https://download.pytorch.org/whl/cpu` on each worker, and for "
    "`--fetch` on this machine: see `idunno docs packages`"
)
CUDA_NOTICE: Final = (
    "warning: these packages bring several GB of CUDA libraries, which a CPU does not use. For PyTorch without them, "
    f"remove any nvidia-* pins, and {_CPU_INDEX}"
)
TORCH_NOTE: Final = (
    "warning: PyPI's PyTorch brings several GB of CUDA libraries, which a CPU does not use. "
    f"Unless the workers' pip already finds a CPU build, {_CPU_INDEX}"
)


def is_cpu_build(text: str) -> bool:
    """Whether a requirement, a wheel's name or a Dockerfile names PyTorch's build for CPUs."""
    return bool(_CPU_BUILD.search(text))


def is_cuda(package: str) -> bool:
    return bool(_CUDA.fullmatch(package))


def is_pypi(url: str) -> bool:
    return not url or _split(url)[1] in _PYPI


def private(url: str) -> str:
    """The URL, or "" if it belongs to a public index."""
    has_credentials = "@" in url or "?" in url
    _, host, path = _split(url)
    is_public = _PUBLIC.fullmatch(host) or _MIRROR.fullmatch(host + path)
    return "" if is_pypi(url) or (is_public and not has_credentials) else url


def shown(url: str) -> str:
    scheme, host, path = _split(url)
    return scheme + host if host and private(url) else scheme + host + path


def fingerprint(url: str) -> str:
    """The same for all who log in to one index."""
    _, host, path = _split(url)
    return hashlib.sha256((host + path).encode()).hexdigest()[:16]


def _split(url: str) -> tuple[str, str, str]:
    """Scheme, host and path. urlsplit would take a part of a password with "/" for the host."""
    scheme, separator, rest = url.partition("://")
    if not separator:
        return "", "", url.rpartition("@")[2].rstrip("/")
    rest = re.sub(r"^([^/]*|[^/@]*:.*)@", "", rest)
    host, slash, path = re.split(r"[?#]", rest)[0].rstrip("/").partition("/")
    return scheme + separator, host.lower(), slash + path
