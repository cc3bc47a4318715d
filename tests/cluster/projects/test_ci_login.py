"""A pipeline that has nothing but $IDUNNO_LOGIN."""

import asyncio
import shutil

import pytest

import idunno
from idunno.base.errors import InvalidArgument, ModelFailed, Unauthenticated
from idunno.client.deploy import steps
from tests.cluster.harness import Cluster, CommandFailed
from tests.cluster.users import log_in


def test_a_value_deploys_until_it_is_revoked(tmp_path, monkeypatch):
    (tmp_path / "model.py").write_text("def predict(rows):\n    return rows\n")
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as admin:
        log_in(cluster, "bob").close()
        token = admin.new_token("user", name="bob").token
        with pytest.raises(CommandFailed, match=r"token new --ci bob-pipeline .* a token for another name"):
            cluster.look("login", f"127.0.0.1:{cluster.port}", "--token", token, "--name", "bob")

        admin.set_secret("KEY", "hidden-value")
        admin.deploy("api", tmp_path, secrets=["KEY"])
        login = admin.new_ci_login("ci", models="api")
        with pytest.raises(CommandFailed, match="only into the variable"):
            cluster.look("config", "api", "--env", f"PUBLIC={login.token}")

        monkeypatch.setenv("IDUNNO_LOGIN", login.token)
        monkeypatch.setenv("IDUNNO_HOME", str(tmp_path / "home"))
        with idunno.connect() as ci:
            ci.deploy("api", tmp_path)
            assert ci.config("api").config.secrets == ("KEY",)

            admin.set_config("api", allow_images=True)
            (tmp_path / "cluster.toml").write_text('[models.api]\npath = "example:echo"\nconfig.workers = 1')
            with pytest.raises(InvalidArgument, match="add `allow_images = true`"):
                ci.apply(tmp_path / "cluster.toml")

            admin.revoke_token(login.id)
            with pytest.raises(Unauthenticated, match="revoked"):
                ci.models()
        assert not (tmp_path / "home").exists()


def test_an_overtaken_deploy_succeeds_only_if_the_same_serves(tmp_path, monkeypatch):
    (first := tmp_path / "first").mkdir()
    (first / "model.py").write_text("def predict(rows):\n    return rows\n")
    second, await_version = shutil.copytree(first, tmp_path / "second"), steps.await_version

    def overtaken(**options):
        async def late(*arguments):
            monkeypatch.setattr(steps, "await_version", await_version)
            await asyncio.to_thread(other.deploy, "api", second, **options)
            return await await_version(*arguments)

        monkeypatch.setattr(steps, "await_version", late)
        return client.deploy("api", first)

    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client, idunno.connect(cluster.directory) as other:
        assert overtaken().version == 2
        for options in ({"env": {"A": "1"}}, {"batch_size": 2}):
            with pytest.raises(ModelFailed, match="was replaced"):
                overtaken(**options)
