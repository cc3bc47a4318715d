# Connects to a node through an endpoint (an address or a socket), and gets the certificate that a
# remote endpoint needs (`idunno login`).
#
# Rule 1: the first response of an unknown server is not trusted. It brings a CA, which must have
#         the fingerprint that the token carries. The token itself is sent only over a second
#         connection, verified under that CA.
# Rule 2: a client that connects through a Unix socket does not load the cryptography, which would
#         cost 10 MiB and 50 ms for nothing.
# Rule 3: a login is atomic. Its files are written to a temporary directory and renamed together,
#         and only this user can read them (0700, 0600).
# Rule 4: the key is on disk before the cluster receives it. If a full disk or a kill ends the login
#         half-way, the cluster may have given the name to that key already, and no other user has
#         the key. The next login with that name reuses the key, and gets the same certificate.
# Rule 5: a user who logs in again under the same name shows the same key, and so stays the same
#         user to the cluster. A key is used again only if the cluster still accepts its
#         certificate, because a revoked one may have been stolen.
# Rule 6: a login uses small packets, so that `idunno doctor` can run on a link that loses large
#         ones.
from __future__ import annotations

import asyncio
import os
import secrets
import ssl
from pathlib import Path

import msgspec

from idunno.base.errors import (
    IdunnoError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
    Unconfirmed,
)
from idunno.base.ids import check_label, parse_address
from idunno.base.os_errors import naming
from idunno.client.connection.locate import (
    LOGIN_FILE,
    Endpoint,
    Login,
    Place,
    SocketEndpoint,
    login_directory,
    logins,
)
from idunno.client.connection.session import Dial, Link
from idunno.coordinator.api import ENROLL, HELLO, MEMBERS, Enroll, EnrollResponse, Hello, Members
from idunno.wire.attempts import Attempts
from idunno.wire.connection import mtu_probing_s
from idunno.wire.rpc import connect_tcp, connect_unix


def dialer(place: Place, *, narrow: bool = False) -> Dial:
    """The function that connects to the endpoints of `place`. `narrow`: with small packets."""
    context: ssl.SSLContext | None = None

    async def dial(endpoint: Endpoint, timeout_s: float) -> Link:
        nonlocal context
        if isinstance(endpoint, SocketEndpoint):
            return await connect_unix(str(endpoint.path), timeout_s=timeout_s)
        if context is None and place.ci_login is not None:
            context = place.ci_login.context()
        if context is None:
            from idunno.wire.certificates import client_context

            assert place.login is not None, "a TCP endpoint without a login"
            login = place.login
            try:
                ca_pem = (login / "ca.pem").read_bytes()
            except OSError as error:
                raise Unauthenticated(
                    f"{login}: {error.strerror}; run `idunno login {endpoint.host}:{endpoint.port} --token TOKEN` again"
                ) from None
            context = client_context(str(login / "client.pem"), str(login / "client.key"), ca_pem)
        try:
            if narrow:
                from idunno.network.narrow import connect_narrow

                return await connect_narrow(endpoint.host, endpoint.port, context, timeout_s=timeout_s)
            return await connect_tcp(endpoint.host, endpoint.port, context, timeout_s=timeout_s + mtu_probing_s())
        except Unauthenticated as error:
            if place.ci_login is not None:
                raise Unauthenticated(
                    f"{endpoint.label} does not accept $IDUNNO_LOGIN: it was revoked, or is for another cluster, or from "
                    f"before a restore; ask an admin for `idunno token new --ci {place.ci_login.user}`"
                ) from error
            raise Unauthenticated(
                f"{error}; if that cluster was recovered or made again, run `idunno login "
                f"{endpoint.host}:{endpoint.port} --token TOKEN`"
            ) from None

    return dial


async def login(address: str, token: str, name: str, at_home: Path, timeout_s: float) -> Login:
    """Get a certificate for this user from the cluster at `address`, and keep it below `at_home`.

    Raises InvalidArgument (a damaged token), Unauthenticated (a token that is another cluster's,
    expired or revoked), Unavailable.
    """
    from idunno.network.narrow import connect_narrow
    from idunno.wire.certificates import client_context, fingerprint, make_csr, make_key_and_csr
    from idunno.wire.tokens import parse_token

    host, port = parse_address(address)
    parsed = parse_token(token)
    check_label("user", name)
    first = await connect_narrow(host, port, client_context(None, None, None), timeout_s=timeout_s)
    try:
        hello = await first.call(HELLO, Hello(), timeout_s=timeout_s)
    except Unconfirmed as error:  # a read changes nothing
        raise Unavailable(str(error)) from None
    finally:
        await first.close()
    if fingerprint(hello.ca_pem) != parsed.ca_fingerprint:
        raise Unauthenticated(f"{address} does not belong to the cluster that this token is for: check the address")
    directory = login_directory(at_home, host, port)
    begun = directory.with_name(f".{directory.name}.key")
    known_key = await _key_in_use(at_home, name, hello.ca_pem, host, port, timeout_s)
    key = begun_key = _begun_key(begun, parsed.ca_fingerprint, name)
    if key is None:
        pair = make_key_and_csr(name) if known_key is None else (known_key, make_csr(known_key, name))
        key = _Key(parsed.ca_fingerprint, name, *pair)
        begun.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        begun.unlink(missing_ok=True)
        with naming(begun):
            _write(begun, msgspec.msgpack.encode(key))
    request = Enroll(token=token, csr_pem=key.csr_pem, name=name)
    try:
        response = await _enrolled(host, port, client_context(None, None, hello.ca_pem), request, timeout_s)
    except IdunnoError as error:
        if begun_key is None and not error.may_have_happened:  # the cluster cannot know of the key
            begun.unlink(missing_ok=True)
        raise
    about = Login(response.cluster, response.name, response.role, address, response.members)
    files = {
        "ca.pem": hello.ca_pem,
        "client.pem": response.certificate_pem,
        "client.key": key.key_pem,
        LOGIN_FILE: msgspec.json.format(msgspec.json.encode(about)),
    }
    _keep(directory, files)
    begun.unlink(missing_ok=True)
    return about


async def _key_in_use(at_home: Path, name: str, ca_pem: bytes, host: str, port: int, timeout_s: float) -> bytes | None:
    """The key of an earlier login to that cluster under that name, if its certificate is still
    accepted (rule 5)."""
    from idunno.network.narrow import connect_narrow
    from idunno.wire.certificates import client_context

    for directory in _logins_of(at_home, name, ca_pem):
        try:
            context = client_context(str(directory / "client.pem"), str(directory / "client.key"), ca_pem)
            async with await connect_narrow(host, port, context, timeout_s=timeout_s) as link:
                await link.call(MEMBERS, Members(states_only=True), timeout_s=timeout_s)
            return (directory / "client.key").read_bytes()
        except FileNotFoundError, InvalidArgument, Unauthenticated, PermissionDenied:
            continue  # it is damaged, or no longer valid
    return None


def _logins_of(at_home: Path, name: str, ca_pem: bytes) -> list[Path]:
    """The directories of this user's logins under `name` to the cluster with that CA.

    Damaged ones are left out, because a new login repairs them.
    """
    found = []
    for directory in sorted(at_home.glob("logins/[!.]*")):
        try:
            about = msgspec.json.decode((directory / LOGIN_FILE).read_bytes(), type=Login)
            if about.name == name and (directory / "ca.pem").read_bytes() == ca_pem:
                found.append(directory)
        except FileNotFoundError, msgspec.MsgspecError:
            continue
    return found


def logout(address: str, at_home: Path) -> Login:
    """Delete the login for `address`, with its key. Raises NotFound, OSError."""
    import shutil

    found = {about.address: about for about in logins(at_home)}
    if address not in found:
        known = f"you have logged in to {', '.join(found)}" if found else "you have not logged in to any cluster"
        raise NotFound(f"no login for {address[:80]}: {known}")
    shutil.rmtree(login_directory(at_home, *parse_address(address)))
    return found[address]


class _Key(msgspec.Struct, frozen=True):
    """The key of a login that is in progress."""

    ca_fingerprint: bytes
    name: str
    key_pem: bytes
    csr_pem: bytes


def _begun_key(path: Path, ca_fingerprint: bytes, name: str) -> _Key | None:
    """The key that a login which was cut off has left at `path` (rule 4). Raises OSError."""
    try:
        before = msgspec.msgpack.decode(path.read_bytes(), type=_Key)
    except FileNotFoundError, msgspec.MsgspecError:
        return None  # then the cluster cannot know of a key either
    return before if (before.ca_fingerprint, before.name) == (ca_fingerprint, name) else None


async def _enrolled(host: str, port: int, context: ssl.SSLContext, request: Enroll, timeout_s: float) -> EnrollResponse:
    """Send the request until there is a response.

    With the same key, the cluster always gives the same response. A later login with another
    key would find the name taken.
    """
    from idunno.network.narrow import connect_narrow

    loop = asyncio.get_running_loop()
    end_s = loop.time() + timeout_s
    attempts = Attempts("the login", lambda: end_s - loop.time(), changes=True)
    async for left_s in attempts:
        try:
            async with await connect_narrow(host, port, context, timeout_s=left_s) as connection:
                return await connection.call(ENROLL, request, timeout_s=left_s)
        except IdunnoError as error:
            attempts.failed(error, passes=error.retryable)
    raise attempts.late()


def _keep(directory: Path, files: dict[str, bytes]) -> None:
    import shutil

    directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    tag = secrets.token_hex(6)
    new, old = directory.with_name(f".{tag}.new"), directory.with_name(f".{tag}.old")
    new.mkdir(mode=0o700)
    try:
        for name, content in files.items():
            with naming(directory):
                _write(new / name, content)
        if directory.exists():
            os.rename(directory, old)
        os.rename(new, directory)
    finally:
        shutil.rmtree(new, ignore_errors=True)
        shutil.rmtree(old, ignore_errors=True)


def _write(path: Path, content: bytes) -> None:
    """Write a new file durably. Only this user can read it."""
    handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(handle, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
