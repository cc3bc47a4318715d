"""What the hosts in node.toml mean: where the node binds, and who needs a key."""

import socket

import pytest

from idunno.node.directory.config import NodeConfig, load_config, save_config
from idunno.node.directory.keyless import keyless_findings
from idunno.node.system.bind_host import bind_host


@pytest.mark.parametrize(
    ("host", "resolved", "bound"),
    [
        ("ml-a", ["127.0.1.1"], "0.0.0.0"),
        ("ml-a.example.com", ["::1", "127.0.0.1"], "0.0.0.0"),
        ("ml-a", ["127.0.1.1", "192.0.2.1"], "0.0.0.0"),
        ("ml-a", ["fe80::1%eth0", "192.0.2.1"], "0.0.0.0"),
        ("ml-a", ["192.0.2.1"], "ml-a"),
        *(
            (name, ["127.0.0.1"], name)
            for name in ("localhost", "LocalHost.", "a.localhost", "localhost4.localdomain4")
        ),
        ("ip6-loopback", ["::1"], "ip6-loopback"),
        ("127.0.1.1", ["127.0.1.1"], "127.0.1.1"),
    ],
)
def test_only_a_name_that_others_resolve_differently_binds_all_addresses(monkeypatch, host, resolved, bound):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", (one, 0)) for one in resolved])
    monkeypatch.setattr("idunno.node.system.bind_host._has_ipv6", lambda: False)
    assert bind_host(host) == bound


@pytest.mark.parametrize(
    ("settings", "levels"),
    [
        ({}, ["problem"]),
        ({"http": "localhost:8000, 0.0.0.0:8443"}, ["warning"]),
        ({"http": "0.0.0.0:8443"}, []),
        ({"http": "web:shop@127.0.0.1:5000 public=ana"}, []),
        ({"http": "off"}, []),
        ({"http_names": ""}, []),
        ({"http_require_keys": True}, []),
        ({"http_require_keys": False}, []),
    ],
)
def test_doctor_reports_names_for_a_proxy_until_keys_are_decided(tmp_path, settings, levels):
    save_config(tmp_path, NodeConfig(name="a", listen="ml-a:7400", **{"http_names": "models.example.com"} | settings))
    assert [one.level for one in keyless_findings(load_config(tmp_path))] == levels
