"""Private values of a Compose project reach its container, and no other user."""

import json

import requests

from tests.containers.engine import write_files

PROJECT = {
    "Dockerfile": 'FROM busybox\nARG BUILT\nRUN echo -n "$BUILT" >/built\nCOPY start /\n',
    "start": 'echo -n "$1 $MODEL $(cat /built)" >/tmp/index.html\ntrap exit TERM\nhttpd -f -h /tmp -p 5000 & wait\n',
    "compose.yaml": """
services:
  api:
    build: {args: {BUILT: $WEIGHTS}}
    command: sh /start ${SIZE:-tiny}
    environment: {MODEL: "whisper-${SIZE}"}
""",
    ".env": "SIZE=enormous\nWEIGHTS=heaviest\n",
}


def test_apply_follows_the_env_file_and_shows_none_of_it(cluster, gateway, busybox, tmp_path):
    project = write_files(tmp_path / "speech", PROJECT)
    file = tmp_path / "cluster.toml"
    file.write_text('[models.speech]\npath = "speech"\ncontainer = true\nworkers = 1\n')

    def applied() -> tuple[str, str]:
        output = cluster.command("apply", str(file), timeout_s=300)
        return output, requests.get(f"{gateway}/web/speech/", timeout=60).text

    def version() -> int:
        return next(
            one["version"] for one in json.loads(cluster.command("models", "--json")) if one["model"] == "speech"
        )

    output, response = applied()
    assert response == "enormous whisper-enormous heaviest"
    public = output + cluster.command("export") + cluster.command("audit") + cluster.command("models", "--json")
    assert "enormous" not in public
    assert "heaviest" not in public
    applied()
    assert version() == 1
    (project / ".env").write_text("SIZE=enormous\nWEIGHTS=lightest\n")
    assert applied()[1] == "enormous whisper-enormous lightest"
    cluster.command("undeploy", "speech", "--yes")
