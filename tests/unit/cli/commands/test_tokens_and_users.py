# `idunno token` and `idunno users`: who may join and log in.
from __future__ import annotations

from tests.support.fake_cluster import CREATED
from tests.unit.cli.support import Terminal


def test_tokens_and_users(idunno: Terminal) -> None:
    token = idunno.ok("token", "new", "--role", "user", "--ttl", "2h", "--json").json
    assert set(token) == {"id", "token", "role", "expires"}
    assert idunno.fake.world.asked("token.new")[0].ttl_s == 7200
    assert idunno.ok("token", "new", "--role", "node").out == "idunno-secret\n"
    assert idunno.ok("token", "ls", "--json").json[0]["state"] == "valid"
    assert idunno.ok("token", "revoke", "5f3a", "--json").json == {"id": "5f3a"}
    assert idunno.ok("users", "--json").json == [{"name": "alice", "role": "admin", "since": CREATED, "state": "valid"}]
    revoked = idunno.ok("users", "revoke", "alice", "--json")
    assert (revoked.json["name"], revoked.json["changed"]) == ("alice", True)
    assert idunno("token", "new", "--role", "king").status == 2


def test_keys_for_http_name_their_user(idunno: Terminal) -> None:
    key = idunno.ok("token", "new", "--http", "shop", "--rate", "50")
    assert key.out == "idunno_http_x\n"
    assert "key 77aa acts as shop (user) until `idunno token revoke 77aa`" in key.err
    asked = idunno.fake.world.asked("token.new-http")[0]
    assert (asked.user, asked.role, asked.requests_per_s) == ("shop", "", 50)
    assert set(idunno.ok("token", "new", "--http", "shop", "--json").json) == {
        "id",
        "token",
        "user",
        "role",
        "allow",
        "models",
        "expires",
    }
    for wrong in (["--http", "shop", "--ttl", "1d"], ["--http", "shop", "--role", "node"], ["--rate", "5"], []):
        assert idunno("token", "new", *wrong).status == 2
