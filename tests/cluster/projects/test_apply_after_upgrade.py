"""`apply` of this release and of the previous one agree on an app that has differences."""

from __future__ import annotations

import pytest

from tests.cluster.membership.old_releases import PREVIOUS_COMMIT, Mixed, old_release

pytestmark = pytest.mark.cluster


def test_only_a_change_of_the_app_is_deployed(tmp_path):
    def apply(command, step, code=""):
        """Returns the kept versions. The Dockerfile is not sent: it gives only a difference."""
        (app / "Dockerfile").write_text(
            f"FROM python\nENV PYTHONUNBUFFERED=1\nCOPY . .\nRUN make {step}\nCMD gunicorn app:app\n"
        )
        (app / "app.py").write_text(f"from flask import Flask\napp = Flask(__name__)\n{code}")
        command("apply", str(file))
        return sorted(cluster.json("models", "a")["versions"])

    (app := tmp_path / "app").mkdir()
    (app / "requirements.txt").touch()
    (file := tmp_path / "cluster.toml").write_text('[models.a]\npath = "app"\n')
    with Mixed(1, old_release(PREVIOUS_COMMIT)) as cluster:
        old, new = cluster.old_command, cluster.command
        assert apply(old, "A") == apply(new, "A") == apply(new, "B") == [1]
        assert apply(new, "A", "# 2") == apply(old, "A", "# 2") == [1, 2]

        new("rollback", "a")
        assert apply(old, "C", "# 3") == [1, 2, 3]
        new("rollback", "a", "--to", "1")
        file.write_text(file.read_text() + "strict = true\n")
        assert apply(new, "D", "# 2") == apply(new, "D", "# 3") == [1, 2, 3]  # both were rolled back
