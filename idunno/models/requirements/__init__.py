# The format of a version's requirements.txt. The client writes it (planner/packages), and workers
# install it (worker/environments). stored.py reads it as a whole.
#
# Rule 1: a line names a package, and optionally extras, versions, a marker and hashes. Paths, URLs
#         and options but NO_DEPS are refused: a worker's operator decides where packages come from.
# Rule 2: the one path that is allowed is that of a wheel in the model's own wheels/.
# Rule 3: constraints are lines of the same file, because its content alone names an environment.
from __future__ import annotations

import platform
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text
from idunno.models.findings import Gain, Refusal
from idunno.models.known.pythons import latest_release

NAME: Final = "requirements.txt"
WHEELS: Final = "wheels/"
CONSTRAINT: Final = "constraint: "
"""Begins a line that limits the versions of a package without installing it."""
NO_DEPS: Final = "--no-deps"
"""A line by which only the named packages are installed, and not what they depend on."""
OWN_PACKAGES: Final = "# idunno: a worker that has exactly these versions uses its own"
"""As the first line. To pip and to earlier releases it is a comment."""
PREFER: Final = "# idunno prefers: "
"""Begins a preference: a release, and after each " & " a line that it needs. It applies if the
package is installed at all, and pip can satisfy it. To earlier releases it is a comment."""
FIT: Final = "# idunno: fit"
"""A line by which open versions are chosen to work with the pins and the model files."""
RELAX: Final = "# idunno: relax"
"""As FIT, and a pin without hashes may move too. To earlier releases both are comments."""
NEVER: Final = "<0"
"""In a constraint: no index may supply this package."""
BUILD: Final = "`pip wheel --no-deps -w wheels NAME==VERSION`"
BYTES_MAX: Final = 1_000_000
"""A file with all hashes of 200 packages is a third of this size."""
_HASH: Final = re.compile(r"\s--hash[= ]\s*(sha\d+:[0-9a-fA-F]+)")
_WHEEL: Final = re.compile(r"(?:\.[/\\])?wheels[/\\](\w[\w.+!-]*\.whl)", re.ASCII)
_ARCHIVES: Final = (".whl", ".zip", ".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz", ".tar.xz", ".txz", ".txt")
_INSTEAD: Final = f"`pip wheel -w wheels ...` puts such packages into {WHEELS} beside it; then name them here"


def read_requirements(content: bytes) -> list[str]:
    """The requirements, each as a line for pip, unless it is NO_DEPS or begins with CONSTRAINT or
    WHEELS. Raises InvalidArgument, which names the line."""
    found, begun, first = [], "", 1
    for number, line in enumerate([*_text(content).splitlines(), ""], 1):
        first = first if begun else number
        begun += re.sub(r"(^|\s)#.*", "", line).rstrip()
        if begun.endswith("\\"):
            begun = f"{begun[:-1]} "
            continue
        if begun.strip():
            found.append(_requirement(begun.strip(), first))
        begun = ""
    return found


def read_preferences(content: bytes) -> list[list[str]]:
    """The lines of each preference, beginning with its release. Raises InvalidArgument."""
    return [
        [_requirement(part.strip(), number) for part in line.removeprefix(PREFER).split(" & ")]
        for number, line in enumerate(_text(content).splitlines(), 1)
        if line.startswith(PREFER)
    ]


def directives(content: bytes, prefix: str) -> Iterator[str]:
    """The rest of each line that begins with `prefix`. Raises InvalidArgument."""
    return (line.removeprefix(prefix) for line in _text(content).splitlines() if line.startswith(prefix))


def read_mode(content: bytes) -> str:
    """RELAX, FIT or "". Raises InvalidArgument."""
    lines = _text(content).splitlines()
    return next((mode for mode in (RELAX, FIT) if mode in lines), "")


def with_preferences(content: bytes, preferences: Iterable[Sequence[str]]) -> bytes:
    """The file with these preferences in place of its own. Raises InvalidArgument."""
    return with_directives(content, PREFER, map(" & ".join, preferences))


def with_directives(content: bytes, prefix: str, rests: Iterable[str]) -> bytes:
    """The file with these lines in place of all that begin with `prefix`. Raises
    InvalidArgument."""
    before = _text(content).splitlines()
    lines = [line for line in before if not line.startswith(prefix)]
    lines += [prefix + rest for rest in rests]
    return content if lines == before else "".join(f"{line}\n" for line in lines).encode()


def wheel_of(line: str) -> str:
    """The name of the file in wheels/ that the line names; "" for other lines."""
    match = _WHEEL.fullmatch(line)
    return match[1] if match else ""


def split_hashes(line: str) -> tuple[str, list[str]]:
    """The line without its hashes, and these, such as "sha256:ab"."""
    return _HASH.sub("", line), _HASH.findall(line)


def applying(lines: Sequence[str], mode: str = "", python: str = "") -> list[str]:
    """The lines that apply here. `python`: as in `applies`. With RELAX, those of the nearest Python
    apply if the file excludes this one."""
    if mode == RELAX and excludes_python(lines, python):
        own = int((python or platform.python_version()).split(".")[1])
        nearest = (latest_release(f"3.{minor}") for minor in sorted(range(6, 20), key=lambda one: abs(one - own)))
        python = next((one for one in nearest if not excludes_python(lines, one)), python)
    return [line for line in lines if applies(line, python)]


def excludes_python(lines: Sequence[str], python: str) -> bool:
    """An exported lock file may do that with a marker on every line."""
    marked = [line for line in lines if re.search(r"python_(full_)?version", line)]
    return len(marked) > len(lines) / 2 and not any(applies(line, python) for line in marked)


def applies(line: str, python: str = "", **variables: str) -> bool:
    """Whether the marker of a line from `read_requirements`, if it has one, holds here. `python`:
    a release such as "3.12.1"; "": that of this process."""
    from packaging.markers import Marker

    marker = split_hashes(line)[0].partition(";")[2]
    if python:
        variables |= {"python_version": python.rpartition(".")[0], "python_full_version": python}
    try:
        return not marker or Marker(marker).evaluate({"extra": "", **variables})
    except (ValueError, KeyError):  # pip reports a marker that cannot be evaluated
        return True


def are_installed(lines: list[str]) -> bool:
    """Whether each line of `read_requirements` that applies is NAME or NAME==VERSION of a package
    that this Python has. A build without GPU code counts as the package."""
    from importlib.metadata import distributions

    for line in filter(applies, lines):
        name, _, version = line.partition(";")[0].strip().partition("==")
        names = (name.removesuffix("-cpu") + suffix for suffix in ("", "-cpu"))
        installed = next((package for one in names for package in distributions(name=one)), None)
        if installed is None or version not in ("", installed.version.partition("+")[0]):
            return False
    return True


def _text(content: bytes) -> str:
    if len(content) > BYTES_MAX:
        raise InvalidArgument(f"{NAME} has more than {BYTES_MAX:,} bytes")
    return document_text(content, "replace")  # an invalid byte is harmless in a comment, and refused elsewhere


def _requirement(line: str, number: int) -> str:
    from packaging.requirements import InvalidRequirement, Requirement

    where = f"{NAME}, line {number}"
    if line == NO_DEPS:
        return line
    if wheel := wheel_of(line):
        return WHEELS + wheel
    prefix = CONSTRAINT if line.startswith(CONSTRAINT) else ""
    line = line.removeprefix(prefix)
    if line.startswith("-"):  # only the option is quoted, because an address may hold a password
        option = re.split(r"[\s=]", line)[0][:40]
        if option in ("-r", "--requirement", "-c", "--constraint"):
            how = f", each after `{CONSTRAINT.strip()}`" if option in ("-c", "--constraint") else ""
            raise InvalidArgument(f"{where}: {option} is not supported: put the lines of that file here{how}")
        raise Refusal.outside_container(
            Gain.ANY_PACKAGES, f"{where}: {option} is not supported, because workers use their own index; {_INSTEAD}"
        )
    bare, hashes = split_hashes(line)
    package = bare.partition(";")[0].strip()
    if re.search(r"[@/\\]|^\.", package) or package.partition("[")[0].lower().endswith(_ARCHIVES):
        raise Refusal.outside_container(Gain.ANY_PACKAGES, f"{where}: a path or URL is not supported; {_INSTEAD}")
    try:
        if len(bare) > 1000 or "${" in bare:  # pip would expand the worker's environment variables
            raise InvalidRequirement
        return " ".join([f"{prefix}{Requirement(bare)}", *(f"--hash={one}" for one in hashes)])
    except (InvalidRequirement, RecursionError):
        raise InvalidArgument(f"{where}: {bare[:80]!r} is not a requirement: write it as in numpy==2.1.3") from None
