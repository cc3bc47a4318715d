"""The literal sentences of release 0.6.0."""

from __future__ import annotations

import pytest

from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.config import NO_CONFIG, ModelConfig
from idunno.planner.compat import causes_in, refusal_findings, stored_findings
from idunno.planner.runs.supplied import unsupplied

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
    f"{LOST}: {KEEPS}": ModelConfig(volumes=("a b", "data")),
    f"each process has its own a.db, and what it writes there is lost when it ends: {KEEPS}": ModelConfig(
        volumes=("a b", "data")
    ),
}
PROGRAMS, RELAX, FETCH = Remedy(container=Gain.PROGRAMS), Remedy(relax=True), Remedy(fetch=True)
REFUSALS = {
    "the sandbox refused to start the program sox (app.py line 3): a model can start only threads": PROGRAMS,
    "the sandbox refused the program sox, which the code looks for: a model can start only threads": PROGRAMS,
    "the sandbox refused a child process, by fork or multiprocessing: a model can start only threads": PROGRAMS,
    "the sandbox refused a connection to port 25: to allow it, deploy with `--network 80,25`": Remedy(ports=(80, 25)),
    "the container was refused a download: to store its files in the version, deploy with `--fetch`": FETCH,
    "offline mode has refused a call of an API: to let it call Hugging Face, deploy with "
    "`--env HF_HUB_OFFLINE=0` and `--network 443`": Remedy(ports=(443,), env=(("HF_HUB_OFFLINE", "0"),)),
    "the sandbox refused a UDP socket: a model can use only TCP, to the ports of `--network`": Remedy(),
}
FAILURES = {
    "KeyError: 1; .python-version: the project declares Python 3.8, but idunno runs on Python 3.11": [Gain.PYTHON],
    "pylock.toml is for Python >=3.13, but the worker has Python 3.11.7": [Gain.PYTHON],
    "KeyError: 1; m.pkl was saved with scikit-learn 0.22, but 1.5.0 is installed": [Gain.PYTHON],
    "ImportError: libGL.so.1: cannot open shared object file": [Gain.SYSTEM_PACKAGES, Gain.OWN_IMAGE],
    "the workers' index has no wheel that works on Python 3.11 for a==1": [Gain.ANY_PACKAGES],
    "ERROR: only wheels for Python 3.11 are installed": [Gain.ANY_PACKAGES],
    "the worker's pip lacks the project's index at a.test": [Gain.ANY_PACKAGES],
    "the volume cannot be used: only a container can have the absolute volume path /a": [Gain.VOLUME_PATH],
    "ModuleNotFoundError: No module named 'cv2.data'": [Gain.IMPORTED, Gain.OWN_IMAGE],
    "OperationalError: unable to open database file": [Gain.OWN_IMAGE],
    "ValueError: try --relax, --network 22 or --volume a": [],
}
OPTIONS = {
    "deploy with --relax for the nearest releases that work": RELAX,
    "if its pins do not work together, deploy it with --relax": RELAX,
    "ERROR: ResolutionImpossible; --relax may find releases that fit": RELAX,
    "--group and --extra select more, and --relax adds dependencies that it lacks": RELAX,
    "OSError: a: to let it connect over TCP, deploy it with `--network 5432`": Remedy(ports=(5432,)),
    "the version's fetched files cannot be used, because a: deploy it with `--fetch`": FETCH,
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


def test_another_wording_needs_its_data():
    finding = Finding(Kind.VARIABLE, "compose.yaml", "A is missing", subject="A")
    assert stored_findings([str(finding)], [finding]) == [finding]


@pytest.mark.parametrize(("line", "remedy"), REFUSALS.items())
def test_a_refusal_has_its_remedy(line, remedy):
    assert [(str(one), one.remedy) for one in refusal_findings([line], [])] == [(line, remedy)]


@pytest.mark.parametrize(("reason", "gains"), FAILURES.items())
def test_a_failure_has_its_gains(reason, gains):
    causes = causes_in(f"a version 1 failed: {reason}")
    assert [one.remedy.container for one in causes] == gains
    assert all(one.subject == "cv2" for one in causes if one.remedy.container == Gain.IMPORTED)


@pytest.mark.parametrize(("reason", "remedy"), OPTIONS.items())
def test_a_failure_has_its_option(reason, remedy):
    assert [one.remedy for one in causes_in(f"a version 1 failed: {reason}")] == [remedy]
