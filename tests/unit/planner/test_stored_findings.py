"""The literal sentences that release 0.6.0 has stored."""

from __future__ import annotations

import pytest

from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.config import NO_CONFIG, ModelConfig
from idunno.planner.runs.supplied import unsupplied
from idunno.planner.stored_findings import stored_findings

LOST = "compose.yaml: the volume a:/data is not mounted, and what the app writes ends with its process"
KEEPS = "`idunno config NAME --volume 'a b' --volume data` keeps what it writes from then on"
RELOADER = "app.py: Flask's reloader does not run: if the app needs it, add --env WERKZEUG_RUN_MAIN=true"
DIFFERENCES = {
    "a.py: it has no run call that idunno knows, so it runs only until it opens a socket": Gain.OWN_SERVER,
    "Dockerfile: system packages are not installed: ffmpeg": Gain.SYSTEM_PACKAGES,
    "Dockerfile: the image r-base is not used, so its Python and packages are missing": Gain.SYSTEM_PACKAGES,
    "Dockerfile: the index a.test is not used: workers use their own pip's": Gain.ANY_PACKAGES,
    "Dockerfile: it installs b.txt, which idunno does not: name it with `--requirements`": Gain.ANY_PACKAGES,
    "Dockerfile: the variable A is not set: if the app needs it, add --env A=1": Gain.VARIABLES,
    "Dockerfile: PYTHONHASHSEED=1 is not applied": Gain.VARIABLES,
    "start.sh: `docker ... --volume 80` is not run": Gain.COMMANDS,
    "Procfile: `--preload` is not applied": Gain.COMMANDS,
    "Procfile: `--threads ...` is not applied, so it has one thread: set `threads` in model.toml": Gain.COMMANDS,
    "Dockerfile: `COPY a ...` is not applied: put it into the project, where the app looks for it": Gain.COMMANDS,
    "Procfile: `make` is not applied, because idunno finds no start of this app in it": Gain.COMMANDS,
    "a.py: it seems to start the app, but does not run as `__main__`: see `idunno docs web-apps`": Gain.COMMANDS,
    "a.py: `monkey.patch_all()` does nothing, because idunno needs real threads": Gain.COMMANDS,
    RELOADER: Gain.COMMANDS,
    "a.py: `@app.websocket('/')` is not served: a WebSocket request gets 501": Gain.WEBSOCKETS,
    f"{LOST}: only a container can keep a path outside the project": Gain.VOLUME_PATH,
    "Procfile: `worker --volume 80 --fetch` is not started": "",
    "3 more declarations of the project are not applied": "",
}
SETTINGS = {
    "compose.yaml: the variable A is not set": ModelConfig(env={"A": "1"}),
    RELOADER: ModelConfig(env={"WERKZEUG_RUN_MAIN": "true"}),
    "compose.yaml: the variables in .env are not set: add `--env-file`": ModelConfig(secrets=("A",)),
    "Dockerfile: HEALTHCHECK is not run: set a health path with `idunno config NAME --health PATH`": ModelConfig(
        health="/"
    ),
}


@pytest.mark.parametrize(("line", "gain"), DIFFERENCES.items())
def test_a_stored_difference_asks_for_its_gain_and_for_nothing_that_it_quotes(line, gain):
    (finding,) = stored_findings([line], [])
    assert (str(finding), finding.remedy) == (line, Remedy(container=gain))


@pytest.mark.parametrize(("line", "config"), SETTINGS.items())
def test_a_setting_ends_a_stored_difference(line, config):
    findings = stored_findings([line], [])
    assert unsupplied(findings, NO_CONFIG)
    assert not unsupplied(findings, config)


@pytest.mark.parametrize(
    "line",
    [
        LOST,
        f"{LOST}: {KEEPS}",
        f"each process has its own a.db, and what it writes there is lost when it ends: {KEEPS}",
    ],
)
def test_a_stored_warning_of_lost_files_is_not_shown(line):
    as_data = Finding(Kind.VOLUME, "", line, Remedy(volumes=("data",)))
    assert stored_findings([line], []) == stored_findings([line], [as_data]) == []


def test_another_wording_needs_its_data():
    finding = Finding(Kind.VARIABLE, "compose.yaml", "A is missing", subject="A")
    assert stored_findings([str(finding)], [finding]) == [finding]
