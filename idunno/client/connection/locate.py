# Finds the endpoints (addresses and sockets of nodes) for the WHERE that a user writes.
#
# Rule 1: WHERE is the directory of an `idunno up` (any node of it), the directory of one node (that
#         node alone), or HOST:PORT after `idunno login`. If nothing is given, it is
#         $IDUNNO_CLUSTER, then HOME/local, then the only cluster that the user has logged in to,
#         then the running nodes that the user has started with `node run --shell`.
#         HOME is $IDUNNO_HOME or ~/.idunno.
#         $IDUNNO_LOGIN goes before all of these, except for a directory that is given as WHERE.
# Rule 2: this code only looks at files, and connects to no node. A socket file may belong to a node
#         that does not run.
# Rule 3: every error names what was looked for, where, and what to type next.
# Rule 4: a missing cluster is Unavailable, never NotFound, which a program would take for "no such
#         file".
from __future__ import annotations

import fcntl
import os
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import Corrupt, InvalidArgument, Unauthenticated, Unavailable
from idunno.base.ids import ADDRESS, LOGIN_VARIABLE, check_no_login, parse_address
from idunno.base.os_errors import exists, is_dir, is_file
from idunno.coordinator.api import MemberAddress

if TYPE_CHECKING:
    from idunno.client.connection.ci_login import CiLogin

LOGIN_FILE: Final = "cluster.json"
ELSEWHERE: Final = "elsewhere"
"""A link in HOME to the directory of the last `idunno up` that is not where commands look. Errors
name it."""
SHELL_NODES: Final = "nodes"
"""A folder in HOME with a link to the directory of each node that was started with `--shell`."""
FILE_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit for a file that is read here. The addresses of 10,000 members fit into it."""

_ALMOST_ADDRESS: Final = re.compile(r"[a-z]+://([^/:]+).*|(localhost|[0-9]+(?:\.[0-9]+){3})/?|([0-9]{2,5})")
"""Matches a URL, a host without a port, and a port without a host."""
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")


class SocketEndpoint(msgspec.Struct, frozen=True):
    """A node on this machine that is reached by its Unix socket."""

    path: Path
    label: str


class TcpEndpoint(msgspec.Struct, frozen=True):
    host: str
    port: int
    label: str


type Endpoint = SocketEndpoint | TcpEndpoint


class Place(msgspec.Struct, frozen=True):
    """What WHERE means: the endpoints, in the order of their names. `login` is the directory with
    the certificate for TCP endpoints."""

    where: str
    endpoints: tuple[Endpoint, ...]
    next_step: str  # for the error when no endpoint responds
    login: Path | None = None
    ci_login: CiLogin | None = None  # instead of `login`

    @property
    def ca_file(self) -> Path | None:
        """The certificate of the cluster's CA, if this machine has it."""
        folders = (
            [self.login]
            if self.login
            else [one.path.parent for one in self.endpoints if isinstance(one, SocketEndpoint)]
        )
        return next((path.absolute() for folder in folders if is_file(path := folder / "ca.pem")), None)


class Login(msgspec.Struct, frozen=True):
    """The `cluster.json` of a login."""

    cluster: str
    name: str  # the user's name in the certificate
    role: str
    address: str
    members: list[MemberAddress]


class _LocalCluster(msgspec.Struct, frozen=True):
    """The part that is used of the `cluster.json` in a directory of `idunno up`."""

    addresses: list[str]


def home(environ: Mapping[str, str]) -> Path:
    """The directory of this user's clusters and logins. Raises InvalidArgument without a home."""
    given = environ.get("IDUNNO_HOME")
    if given:
        return Path(given)
    try:
        return Path.home() / ".idunno"
    except RuntimeError:  # $HOME is not set, and the system does not know this user id
        raise InvalidArgument("you have no home directory here: set $IDUNNO_HOME to a directory of yours") from None


def expanded(text: str | Path) -> Path:
    """The path that a user wrote, with ~ replaced. Raises InvalidArgument."""
    try:
        return Path(text).expanduser()
    except RuntimeError:
        raise InvalidArgument(f"{text}: there is no such home directory; write the path without ~") from None


def login_directory(at_home: Path, host: str, port: int) -> Path:
    return at_home / "logins" / f"{host}_{port}"


def logins(at_home: Path) -> list[Login]:
    """This user's logins, the last one first. Raises Corrupt."""
    files = list(at_home.glob(f"logins/[!.]*/{LOGIN_FILE}"))
    files.sort(key=lambda file: file.stat().st_mtime_ns, reverse=True)
    return [_read(file, Login) for file in files]


def default_login(at_home: Path) -> Login | None:
    """The login to use when the user names no cluster. Raises Corrupt.

    It is the last one, if all logins are for one cluster and this user has no cluster on this
    machine.
    """
    if _is_cluster(at_home / "local"):
        return None
    found = logins(at_home)
    return found[0] if len({login.cluster for login in found}) == 1 else None


def locate(where: str | Path | None, environ: Mapping[str, str]) -> Place:
    """The endpoints of WHERE.

    Raises Unavailable (nothing runs there), Unauthenticated (no login for that address),
    InvalidArgument, Corrupt.
    """
    text = str(where) if where is not None else environ.get("IDUNNO_CLUSTER", "")
    check_no_login("the cluster's address", text)
    if LOGIN_VARIABLE in environ and (not where or _is_address(text)):
        return _with_ci_login(text, environ)
    if not text:
        return _default(home(environ))
    path = expanded(text)
    if is_dir(path):
        try:
            return _directory(path)
        except PermissionError:
            raise Unauthenticated(
                f"{path} belongs to another user; ask that user for a token, then run `idunno "
                "login HOST:PORT --token TOKEN` and choose that HOST:PORT as the cluster"
            ) from None
    if _is_address(text):
        return _address(text, home(environ))
    raise Unavailable(f"no cluster at {text}: {_hint(text)}")


def _is_address(text: str) -> bool:
    return "/" not in text and bool(ADDRESS.fullmatch(text))


def _with_ci_login(text: str, environ: Mapping[str, str]) -> Place:
    """The endpoints for $IDUNNO_LOGIN. `text` may mean another cluster, and then none is used."""
    from idunno.client.connection.ci_login import read_login

    login = read_login(environ)
    addresses = login.addresses
    if _is_address(text):
        addresses = addresses if text in addresses else (text,)
    elif text:
        path = expanded(text)  # our image sets it, also where no node runs
        cas = {ca.read_bytes() for node in (path, *_nodes_in(path)) if os.path.exists(ca := node / "ca.pem")}
        if cas - {login.ca_pem} or not (cas or path.is_absolute()):
            raise InvalidArgument(
                f"$IDUNNO_CLUSTER is {text}, which is not the cluster of ${LOGIN_VARIABLE}: unset one"
            )
    endpoints = tuple(TcpEndpoint(*parse_address(address), address) for address in addresses)
    step = f"check that this machine may connect to the nodes of ${LOGIN_VARIABLE}, or set $IDUNNO_CLUSTER to another HOST:PORT"
    return Place(addresses[0], endpoints, step, ci_login=login)


def _hint(text: str) -> str:
    """What the user can do about a WHERE that names nothing."""
    if (almost := _ALMOST_ADDRESS.fullmatch(text)) is not None:
        return f"write HOST:PORT, for example {almost[1] or almost[2] or '127.0.0.1'}:{almost[3] or 7400}"
    return "run `idunno up`, or choose another cluster: DIRECTORY or HOST:PORT"


def _default(at_home: Path) -> Place:
    if (login := default_login(at_home)) is not None:
        return _address(login.address, at_home)
    try:
        return _directory(at_home / "local")
    except Unavailable as error:
        if nodes := _running_shell_nodes(at_home):
            return _one_cluster(nodes)
        known = _running_elsewhere(at_home)
        if addresses := " or ".join(login.address for login in logins(at_home)):
            known += f"; to use a cluster that you have logged in to, set $IDUNNO_CLUSTER to {addresses}"
        raise Unavailable(f"{error}{known}") from None


def remember(at_home: Path, directory: Path) -> None:
    """Record the location of a cluster that commands do not find by default. Raises OSError."""
    at_home.mkdir(parents=True, exist_ok=True)
    link = at_home / ELSEWHERE
    link.unlink(missing_ok=True)
    link.symlink_to(directory)


def remember_node(at_home: Path, node: str, directory: Path) -> None:
    """Record where the node with this id is, so that commands find it. Raises OSError."""
    at_home.mkdir(mode=0o700, parents=True, exist_ok=True)
    links = at_home / SHELL_NODES
    links.mkdir(exist_ok=True)
    for link in links.iterdir():
        if link.name == node or not os.path.exists(link) or link.resolve() == directory.resolve():
            link.unlink(missing_ok=True)  # that node was moved, deleted or replaced
    (links / node).symlink_to(directory)


def _running_shell_nodes(at_home: Path) -> list[Path]:
    return sorted({link.resolve() for link in at_home.glob(f"{SHELL_NODES}/*") if _is_running(link)})


def _is_running(node: Path) -> bool:
    """Whether a process holds the node's lock. Its socket is no sign: a killed node leaves it."""
    try:
        with open(node / "node.pid", "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError, NotADirectoryError, PermissionError:  # it is no node of this user now
        return False
    return False


def _one_cluster(nodes: list[Path]) -> Place:
    """The endpoints of these nodes. Raises Unavailable if they belong to several clusters."""
    first_by_ca = {(node / "ca.pem").read_bytes(): node for node in reversed(nodes)}
    if len(first_by_ca) > 1:
        choices = " or ".join(f"`{export_line(node)}`" for node in sorted(first_by_ca.values()))
        raise Unavailable(f"you run nodes of {len(first_by_ca)} clusters: choose one with {choices}")
    endpoints = tuple(SocketEndpoint(node / "node.sock", node.name) for node in nodes)
    return Place(str(nodes[0]), endpoints, "check the terminals in which the nodes run")


def export_line(directory: Path) -> str:
    """What a user types so that all commands find the cluster in `directory`."""
    return f"export IDUNNO_CLUSTER={shlex.quote(str(directory))}"


def _running_elsewhere(at_home: Path) -> str:
    """For an error: how to reach the cluster that was remembered; "" if it does not run."""
    link = at_home / ELSEWHERE
    try:
        if not is_dir(link) or not _directory(link).endpoints:
            return ""
    except Unavailable, PermissionError:
        return ""
    return f"; for your cluster in {link.readlink()}: `{export_line(link.readlink())}`"


def _is_cluster(path: Path) -> bool:
    """Whether `path` is the directory of an `idunno up` or of a node. It need not run."""
    return exists(path / "node.toml") or bool(_nodes_in(path))


def _nodes_in(path: Path) -> list[Path]:
    """The directories of the nodes in a directory of `idunno up`."""
    return [node for node in path.glob("n*") if node.name[1:].isdigit() and is_dir(node)]


def _directory(path: Path) -> Place:
    if exists(path / "node.toml") or exists(path / "node.sock"):
        by_hand = f"`idunno node run --dir {shlex.quote(str(path))}`"
        if not exists(path / "node.sock"):
            raise Unavailable(f"the node of {path} is not running: start it with {_start_units([path]) or by_hand}")
        step = f"if it hangs, end the process in {path / 'node.pid'}; unless it is a service, start it with {by_hand}"
        return Place(str(path), (SocketEndpoint(path / "node.sock", path.name),), step)
    nodes = _nodes_in(path)
    if not nodes:
        raise Unavailable(f"no cluster at {path}: run `idunno up`, or choose another cluster: DIRECTORY or HOST:PORT")
    nodes.sort(key=lambda node: int(node.name[1:]))
    endpoints = tuple(SocketEndpoint(node / "node.sock", node.name) for node in nodes if exists(node / "node.sock"))
    by_hand = f"`idunno up --dir {shlex.quote(str(path))}`"
    if not endpoints:
        step = f"run {_start_units(nodes) or by_hand}"
        raise Unavailable(f"the cluster at {path} is not running (0 of {len(nodes)} nodes): {step}")
    return Place(str(path), endpoints, f"run {by_hand}")


def _start_units(nodes: list[Path]) -> str:
    """The command, in backticks, that starts the units of these nodes; "" if they have none."""
    from idunno.base.installing.units import start_command

    command = " && ".join(filter(None, map(start_command, nodes)))
    return f"`{command}`" if command else ""


def _address(text: str, at_home: Path) -> Place:
    host, port = parse_address(text)
    login = login_directory(at_home, host, port) / LOGIN_FILE
    if exists(login):
        return _logged_in(text, at_home, _read(login, Login))
    local = at_home / "local"
    if host in _LOOPBACK and exists(local / "cluster.json"):
        served = [parse_address(address)[1] for address in _read(local / "cluster.json", _LocalCluster).addresses]
        if port in served:
            return _directory(local)
    for about in logins(at_home):
        if _spot(text) in [
            _spot(member.address) for member in about.members
        ]:  # the user logged in through another node
            return _logged_in(text, at_home, about)
    if host in _LOOPBACK and not _is_cluster(local):
        raise Unavailable(
            f"you have no cluster at {text}: run `idunno up` to start one; if it is another "
            f"user's, ask that user for a token and run `idunno login {text} --token TOKEN`"
        )
    raise Unauthenticated(f"no login for {text} in {at_home}: run `idunno login {text} --token TOKEN` first")


def _spot(address: str) -> tuple[str, int]:
    """Host and port, with one value for all names of this machine: localhost is 127.0.0.1."""
    host, port = parse_address(address)
    return _LOOPBACK[0] if host in _LOOPBACK else host, port


def _logged_in(text: str, at_home: Path, login: Login) -> Place:
    """The endpoints of the cluster of `login`. The one at the address `text` comes first."""
    host, port = parse_address(text)
    endpoints = [TcpEndpoint(host, port, text)]
    for member in login.members:
        if member.address != text:
            endpoints.append(TcpEndpoint(*parse_address(member.address), member.name))
    directory = login_directory(at_home, *parse_address(login.address))
    return Place(text, tuple(endpoints), "check the address, and that the nodes are running", directory)


def _read[T: msgspec.Struct](path: Path, kind: type[T]) -> T:
    try:
        size = path.stat().st_size
        if size > FILE_BYTES_MAX:
            raise Corrupt(
                f"{path} is damaged (it has {size} bytes, at most {FILE_BYTES_MAX} are possible): log in again"
            )
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(f"{path} is damaged ({error}): delete it, then run `idunno login` or `idunno up` again") from None
