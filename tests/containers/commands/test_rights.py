"""Who may run a command. tests/unit/features/exec has each rule alone."""

import pytest

from idunno.base.errors import Conflict, PermissionDenied, Unconfirmed
from tests.cluster.harness import until
from tests.cluster.users import log_in

pytestmark = pytest.mark.core


def assert_refused(app, client):
    with pytest.raises(PermissionDenied):
        app.sh("touch /tmp/intruded", client)
    assert app.sh("test -e /tmp/intruded").exit_code == 1


@pytest.mark.parametrize("role", ["user", "reader"])
def test_another_user_and_a_reader_may_not(app, cluster, role):
    with log_in(cluster, role, "--role", role) as client:
        assert_refused(app, client)


def test_a_co_owner_needs_allowed_images_and_loses_its_commands_with_its_right(new_app, cluster):
    app = new_app("shared")
    app.deploy()
    with log_in(cluster, "ada") as ada:
        cluster.command("owner", "share", app.name, "--with", "ada")
        assert_refused(app, ada)
        app.config("--allow-images")
        with app.sleeping(ada) as command:
            cluster.command("owner", "unshare", app.name, "--with", "ada")
            assert isinstance(command.exception(30), Unconfirmed)
        assert not app.sleepers()

        cluster.command("owner", "share", app.name, "--with", "ada")
        with app.sleeping(ada) as command:
            app.sh("sleep 999", ada, detach=True)
            cluster.command("users", "revoke", "ada")
            assert isinstance(command.exception(30), Unconfirmed)
            until(lambda: not app.sleepers(), "the end of both")

    login = cluster.command("token", "new", "--ci", "ci", "--model", app.name).strip()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("IDUNNO_LOGIN", login)
        cluster.command("exec", "--detach", app.name, "sleep", "999", where=f"127.0.0.1:{cluster.port}")
    assert app.sleepers() == 1
    [value] = [one for one in cluster.json("token", "ls") if one.get("ci")]
    cluster.command("token", "revoke", value["id"])
    until(lambda: not app.sleepers(), "its end")

    cluster.command("undeploy", app.name, "--yes")


@pytest.mark.parametrize("words", [["echo", "hunter2"], ["echo hunter2"], ["PASSWORD=hunter2", "env"]])
def test_the_audit_log_has_the_caller_and_the_program_without_its_arguments(app, words):
    app.admin.exec(app.name, words)
    [entry] = app.admin.audit(limit=1)
    assert (entry.actor, entry.action, entry.object) == ("boss", "model.exec", app.name)
    assert entry.detail.startswith(words[0][:4])
    assert "hunter2" not in entry.detail


def test_an_app_in_the_sandbox_is_offered_a_container(app, tmp_path):
    (tmp_path / "app.py").write_text("def app(environ, start):\n    start('200 OK', [])\n    return []\n")
    app.admin.deploy("plain", tmp_path, web="app:app")
    with pytest.raises(Conflict, match="--container"):
        app.admin.exec("plain", "true")
    app.admin.undeploy("plain")
