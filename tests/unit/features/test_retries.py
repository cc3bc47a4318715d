"""A library retries a failed connection only if the sandbox allows its port."""

import socket
from types import SimpleNamespace

import pytest
import urllib3

from idunno.features.refusals.runner.retries import FutileRetries


@pytest.mark.parametrize(("is_granted", "is_proxy", "attempts"), [(False, False, 1), (True, False, 4), (True, True, 4)])
def test_urllib3_ends_with_its_usual_error(monkeypatch, is_granted, is_proxy, attempts):
    def refuse(address, *_, **__):
        tried.append(address)
        raise socket.gaierror

    tried, retry = [], type("Retry", (urllib3.Retry,), {})
    monkeypatch.setattr("urllib3.util.connection.create_connection", refuse)
    FutileRetries([8080] if is_granted else [5432]).end_in_urllib3(SimpleNamespace(Retry=retry))
    pools = urllib3.ProxyManager("http://proxy.test:8080") if is_proxy else urllib3.PoolManager()
    with pytest.raises(urllib3.exceptions.MaxRetryError):
        pools.request("GET", "https://files.test/a" if is_proxy else "http://files.test:8080/a", retries=retry(3))
    assert len(tried) == attempts


@pytest.mark.parametrize(
    ("ports", "proxies", "retries"),
    [((), {}, 0), ((5432,), {}, 0), ((443,), {}, 5), ((3128,), {"https": "http://proxy.test:3128"}, 5)],
)
def test_the_hub_retries_only_what_may_succeed(monkeypatch, ports, proxies, retries):
    monkeypatch.setattr("urllib.request.getproxies", lambda: proxies)
    module = SimpleNamespace(http_backoff=lambda method, url, *, max_retries=5: max_retries)
    FutileRetries(ports).end_in_hub(module)
    assert module.http_backoff(method="HEAD", url="https://hub.test/a") == retries
