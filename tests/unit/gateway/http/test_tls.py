# The gateway for other machines, with real sockets and certificates.
from __future__ import annotations

import asyncio
import http.client
import json
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from idunno.gateway.access.core.keys import Key, Keys
from idunno.gateway.control.messages import Address, AppHost, DomainNames
from idunno.gateway.http import tls
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.server import HttpServer
from idunno.models.hosted.domain import Domain
from idunno.wire import certificates
from idunno.wire.calls import Role
from idunno.wire.http_keys import hash_key, make_key
from tests.support.fake_models import FakePredictions

CA = certificates.make_ca()


def renew(folder: Path) -> tuple[str, str]:
    """A new certificate with its key, in the same files."""
    key, csr = certificates.make_key_and_csr("box")
    paths = folder / "box.pem", folder / "box.key"
    for path, content in zip(paths, (certificates.sign(*CA, csr, common_name="box", role=Role.NODE), key), strict=True):
        path.write_bytes(content)
    return str(paths[0]), str(paths[1])


def ask(port: int, key: str) -> tuple[int, bytes, str]:
    """Status, the server's certificate and the version of TLS."""
    context = ssl._create_unverified_context()
    client = http.client.HTTPSConnection("127.0.0.1", port, timeout=20, context=context)
    client.request("POST", "/models/digits", "[1, 2, 3, 4]", {"Authorization": f"Bearer {key}"})
    assert isinstance(client.sock, ssl.SSLSocket)
    shown, version = client.sock.getpeercert(binary_form=True) or b"", client.sock.version() or ""
    answer = client.getresponse()
    assert json.loads(answer.read())
    client.close()
    return answer.status, shown, version


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
async def test_others_are_served_by_tls_and_a_renewed_certificate_is_taken(
    loop: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    paths, key, keys = renew(tmp_path), make_key()[0], Keys()
    keys.change([Key("k1", hash_key(key.encode()), "shop", "user")])
    context = tls.following_context(*paths)
    server = HttpServer(FakePredictions(), address=Address(is_open=True), keys=keys)
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    await server.listen(listener, context)
    status, first, version = await asyncio.to_thread(ask, port, key)
    assert (status, version) == (200, "TLSv1.3")
    assert (await asyncio.to_thread(ask, port, "none"))[0] == 401
    (tmp_path / "box.pem").write_bytes(b"half of it")
    assert (await asyncio.to_thread(ask, port, key))[1] == first
    assert "certificate rejected" in caplog.text
    renew(tmp_path)
    assert (await asyncio.to_thread(ask, port, key))[1] != first
    await server.close(1)


def test_a_certificate_without_its_key_is_refused(tmp_path: Path) -> None:
    certificate, _ = renew(tmp_path)
    other = tmp_path / "other.key"
    other.write_bytes(certificates.make_key_and_csr("x")[0])
    with pytest.raises(OSError, match="KEY_VALUES_MISMATCH"):
        tls.http_context(certificate, str(other))


def negotiate(server: ssl.SSLContext, name: str | None, offered: tuple[str, ...] = ("http/1.1", "h2")) -> str | None:
    """The protocol of a handshake without a network."""
    client, up, down = ssl._create_unverified_context(), ssl.MemoryBIO(), ssl.MemoryBIO()
    client.set_alpn_protocols(offered)
    ends = client.wrap_bio(down, up, server_hostname=name), server.wrap_bio(up, down, server_side=True)
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[0].selected_alpn_protocol()


@pytest.mark.parametrize("has_wildcard", [False, True])
def test_only_the_hosts_of_apps_offer_http_2(tmp_path: Path, has_wildcard: bool) -> None:
    paths, hosts, named = renew(tmp_path), HostNames(), tls.NamedCertificates()
    if has_wildcard:
        named.change(dict.fromkeys(["*.ml.test", "ml.test"], "".join(Path(path).read_text() for path in paths)))
    hosts.change_models(["shop"], ())
    hosts.set_domain(DomainNames(Domain("ml.test", "files", 443, 80), of_nodes={"n1.ml.test"}))
    hosts.assign({"own.test": AppHost("shop")}, ())
    server = HttpServer(FakePredictions(), address=Address(is_open=True, cluster="c1"), host_names=hosts)
    context = tls.following_context(*paths, by_name=named.find, is_app_host=server.is_app_host)
    for _ in range(2):
        assert {negotiate(context, name) for name in ("shop.ml.test", "SHOP.ml.test", "own.test")} == {"h2"}
        others = ("ml.test", "absent.ml.test", "n1.ml.test", "shop.localhost", None)
        assert {negotiate(context, name) for name in others} == {"http/1.1"}
        assert negotiate(context, "shop.ml.test", ("http/1.1",)) == "http/1.1"
        renew(tmp_path)


def test_grpc_offers_only_http_2_at_any_name(tmp_path: Path) -> None:
    context = tls.following_context(*renew(tmp_path), tls.HTTP_2, is_app_host=lambda name: name == "shop.test")
    for name in ("shop.test", "box", None):
        assert [negotiate(context, name, offered) for offered in (("http/1.1", "h2"), ("http/1.1",))] == ["h2", None]
