from __future__ import annotations

import pytest

import idunno


def log_in(cluster, name, *options):
    """Each user has a home of their own."""
    token = cluster.json("token", "new", "--role", "user", *options)["token"]
    address = f"127.0.0.1:{cluster.port}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster, "home", cluster.directory / f"home-{name}")
        patch.setenv("IDUNNO_HOME", str(cluster.home))
        cluster.look("login", address, "--token", token, "--name", name)
        return idunno.connect(address)
