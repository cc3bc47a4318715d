"""What runs before a container's server: a Procfile's `release`, and Django's `collectstatic`."""

import os
import subprocess
from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Kind
from idunno.models.hosted.access import Access
from idunno.models.kinds.launch import Entry
from idunno.planner.builds.launches import expected_config
from idunno.planner.builds.plans import plan_container
from idunno.planner.builds.redeploy import kept_options
from idunno.planner.builds.versions import container_version
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files
from tests.unit.planner.projects.finding import _in_a_project  # noqa: F401
from tests.unit.planner.projects.writing import APP, IMAGE

PROGRAM = """#!/bin/sh
echo "${0##*/} $*${DJANGO_SETTINGS_MODULE:+ with $DJANGO_SETTINGS_MODULE}"
[ "${FAILS:-}" != "${0##*/}" ]
"""
BUILDS = pytest.mark.parametrize(
    "own", [{}, {"Dockerfile": IMAGE, ".dockerignore": "Procfile"}], ids=["written", "own"]
)
COPIED = "migrate && gunicorn app:app"


class Version:
    """A planned one. `after`: the version that it replaces."""

    def __init__(self, files, after=None, **given):
        write_files(Path(), files)
        options = ProjectOptions(path=".", container=True, **given)
        if after:
            options = kept_options(options, Entry(launch=after.launch), (), in_container=True)
        self.build = (plan := plan_container(".", options, lambda name, path: "")).build
        found = container_version(plan, None)
        self.launch, self.findings, self.digest = found.run_files.launch, found.findings, self.build.digest()

    def warned(self, file):
        return [one for one in self.findings if one.file == file]

    def start(self, programs, **variables):
        """The programs that it runs, with their arguments, and "failed" if it fails."""
        command = self.launch.container.command or expected_config(self.build).cmd
        environment = {"PATH": f"{programs}:{os.defpath}", "PORT": "80", **variables}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        return [*map(str.strip, done.stdout.splitlines()), *(["failed"] if done.returncode else [])]


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("programs")
    for name in ("migrate", "gunicorn", "python"):
        (folder / name).write_text(PROGRAM)
        (folder / name).chmod(0o755)
    return folder


def procfile(release="migrate", web="gunicorn app:app"):
    return APP | {"Procfile": (f"release: {release}\n" if release else "") + f"web: {web}\n"}


@BUILDS
def test_a_redeploy_keeps_the_switch_and_reads_the_line_again(own, programs):
    version, digests = Version(procfile() | own, release=True), set()
    for line in ("migrate", "migrate 2", "", "migrate 3"):
        version = Version(procfile(line), version)
        assert version.start(programs) == [*filter(None, [line]), "gunicorn app:app"]
        assert not version.warned("Procfile")
        digests.add(version.digest)
    assert len(digests) == 4  # so `apply` sees each edit
    ended = Version({}, version, release=False)
    assert ended.start(programs) == Version({}, ended).start(programs) == ["gunicorn app:app"]


@pytest.mark.parametrize("own", [{}, {"Dockerfile": "FROM python\nCOPY . ."}])
def test_an_edit_of_the_server_counts_too(own, programs):
    edited = Version(procfile(web="gunicorn app:app -w 1"), Version(procfile() | own, release=True))
    assert edited.start(programs) == ["migrate", "gunicorn app:app -w 1"]


@pytest.mark.parametrize(
    "release", ["migrate", "true; migrate", "migrate # all", "cd / && exec migrate", "true | migrate"]
)
@pytest.mark.parametrize("web", ["gunicorn app:app", "true; gunicorn app:app # all", "false || gunicorn app:app"])
def test_the_server_starts_only_after_the_release_has_succeeded(release, web, programs):
    version = Version(procfile(release, web), release=True)
    assert version.start(programs) == ["migrate", "gunicorn app:app"]
    assert version.start(programs, FAILS="migrate") == ["migrate", "failed"]


@BUILDS
def test_it_precedes_a_command_of_the_user(own, programs):
    version = Version({}, Version(procfile() | own, command="gunicorn 'a b'"), release=True)
    assert version.start(programs) == ["migrate", "gunicorn a b"]


@BUILDS
@pytest.mark.parametrize("edit", [procfile("migrate 2"), procfile(""), procfile(web="gunicorn app:app -w 1")])
def test_a_copied_command_warns_once_the_procfile_differs_until_the_switch_replaces_it(own, edit, programs):
    copied = Version(procfile() | own, command=COPIED)
    assert not copied.warned("Procfile")
    stale = Version(edit, copied)
    assert [one.kind for one in stale.warned("Procfile")] == [Kind.COMMAND]
    following = Version({}, stale, release=True)
    assert not following.warned("Procfile")
    assert following.launch.container.flags == (("--release", ""),)


@BUILDS
def test_a_chain_of_the_user_is_no_copy_and_stays_when_the_switch_is_repeated(own, programs):
    chain = "python prepare && gunicorn other"
    assert not Version(procfile("") | own, command=chain).warned("Procfile")
    first = Version(procfile(), command=chain, release=True)
    for version in (first, Version({}, first), Version({}, first, release=True)):
        assert version.start(programs) == ["migrate", "python prepare", "gunicorn other"]
        assert not version.warned("Procfile")


@BUILDS
def test_a_copy_beside_the_switch_warns(own):
    assert Version(procfile() | own, command=COPIED, release=True).warned("Procfile")


def test_the_release_is_refused_where_it_cannot_run_or_would_be_published():
    with pytest.raises(InvalidArgument, match="--release"):
        plan_container("image:nginx", ProjectOptions(release=True), lambda name, path: "")
    with pytest.raises(InvalidArgument, match="--secret"):
        Version(procfile("migrate pg://me:sesame@db") | {"Dockerfile": IMAGE}, release=True)


@pytest.mark.parametrize(
    ("files", "start"),
    [(procfile(), 'CMD ["serve", "URL"]'), (procfile(web="serve URL"), ""), (procfile("", "serve URL"), "")],
)
def test_the_switch_does_not_publish_a_credential_in_the_command_of_the_server(files, start):
    def with_url(url):
        texts = files | {"Dockerfile": f"FROM python\nCOPY . .\n{start}"}
        return {name: text.replace("URL", url) for name, text in texts.items()}

    assert not any(one.remedy.release for one in Version(with_url("pg://me:sesame@db")).findings)
    with pytest.raises(InvalidArgument, match="--secret"):
        Version({}, release=True)
    assert Version(with_url("pg://me:$PASSWORD@db"), release=True).launch.container.command


WSGI = """import os
from django.core.wsgi import get_wsgi_application
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
application = get_wsgi_application()
"""
MANAGE = 'import os, django\nos.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")\n'
APPS = "INSTALLED_APPS = ['django.contrib.staticfiles']\n"
ROOT = "STATIC_ROOT = BASE_DIR / 'files'\n"
WHITENOISE = "MIDDLEWARE = ['whitenoise.middleware.WhiteNoiseMiddleware']\n"
GUNICORN = "web: gunicorn shop.wsgi"
COLLECT = "python manage.py collectstatic --noinput"


def django(settings, procfile=GUNICORN):
    files = {"manage.py": MANAGE, "shop/__init__.py": "", "shop/wsgi.py": WSGI, "shop/settings.py": settings}
    return files | ({"Procfile": procfile} if procfile else {})


@pytest.mark.parametrize(
    ("settings", "procfile", "collections", "is_warned"),
    [
        (APPS + ROOT + WHITENOISE, GUNICORN, 1, False),
        (APPS + ROOT + WHITENOISE, "", 1, False),
        (APPS + ROOT + WHITENOISE, f"web: {COLLECT} && gunicorn shop.wsgi", 1, False),
        (APPS + ROOT + WHITENOISE, f"release: {COLLECT}\n{GUNICORN}", 1, False),
        (APPS + "import django_heroku\ndjango_heroku.settings(locals())", GUNICORN, 1, False),
        (APPS + ROOT, GUNICORN, 1, True),
        (APPS + ROOT + "DEBUG = True", f"web: {COLLECT} && gunicorn shop.wsgi", 1, True),
        (APPS + WHITENOISE, GUNICORN, 0, True),
        (APPS + WHITENOISE + "DEBUG = True", GUNICORN, 0, False),
        (APPS + "DEBUG = True", GUNICORN, 0, True),
        (APPS + "DEBUG = True", "", 0, False),
        (APPS + "import os\nDEBUG = os.environ.get('DEBUG') == '1'", "", 0, True),
        (APPS + ROOT + "STORAGES = {'staticfiles': {'BACKEND': 'storages.backends.s3.S3Storage'}}", GUNICORN, 0, True),
        (ROOT, GUNICORN, 0, False),
    ],
)
def test_django_collects_its_static_files_once_or_says_why_they_are_missing(
    settings, procfile, collections, is_warned, programs
):
    version = Version(django(settings, procfile), release="release" in procfile)
    assert version.start(programs)[:-1] == [COLLECT] * collections
    assert any("shop/settings.py" in str(one) for one in version.findings) == is_warned


def test_nothing_is_collected_if_a_secret_decides_whether_that_uploads(programs):
    storages = """import os
STATICFILES_STORAGE = "whitenoise.storage.CompressedManifestStaticFilesStorage"
if os.environ.get("USE_S3") == "TRUE":
    STATICFILES_STORAGE = "storages.backends.s3.S3Storage"
"""
    assert Version(django(APPS + ROOT + WHITENOISE + storages)).start(programs) == [COLLECT, "gunicorn shop.wsgi"]
    version = Version({}, access=Access(secrets=("USE_S3",)))
    assert version.start(programs) == ["gunicorn shop.wsgi"]
    assert any("shop/settings.py" in str(one) for one in version.findings)


def test_they_are_collected_with_the_servers_settings_and_a_failure_does_not_stop_it(programs):
    files = django(APPS) | {"shop/wsgi.py": WSGI.replace("shop.settings", "shop.live")}
    version = Version(files | {"shop/live.py": f"from .settings import *\n{ROOT}{WHITENOISE}"})
    assert version.start(programs, FAILS="python") == [f"{COLLECT} with shop.live", "gunicorn shop.wsgi"]
    assert version.start(programs, DJANGO_SETTINGS_MODULE="other")[0] == f"{COLLECT} with other"
