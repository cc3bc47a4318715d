"""Tracebacks of exceptions that a web framework catches. Django's settings need a new process."""

import subprocess
import sys

import pytest

SCRIPT = """
import asyncio, logging, pathlib
from idunno.models.hosted.web import WebRequest
from idunno.runtimes.web.host import Host

def view(*request):
    raise KeyError("rare")

def django_app(kind, **options):
    from django.conf import settings
    from django.core import asgi, wsgi
    from django.urls import path

    settings.configure(ALLOWED_HOSTS=["*"], SECRET_KEY="x", ROOT_URLCONF=(path("", view),), **options)
    return asgi.get_asgi_application() if kind == "asgi" else wsgi.get_wsgi_application()

def flask_app():
    from flask import Flask

    app = Flask("app")
    app.get("/")(view)
    return app

async def main():
    request = WebRequest(method="GET", path=b"/", headers=[(b"host", b"localhost")])
    print(await Host(app, pathlib.Path(), 1).status_of(request, b""))
"""


@pytest.mark.parametrize(
    "setup",
    [
        "app = django_app('wsgi')",
        "app = django_app('asgi')",
        "app = django_app('wsgi', DEBUG=True)",
        "app = django_app('wsgi'); logging.basicConfig()",
        "app = flask_app()",
        "app = flask_app(); logging.basicConfig(filename='app.log')",
    ],
)
@pytest.mark.sampled
def test_a_traceback_is_printed_once_however_the_app_logs(setup, tmp_path):
    (tmp_path / "app.py").write_text(f"{SCRIPT}\n{setup}\nasyncio.run(main())")
    done = subprocess.run(
        [sys.executable, "app.py"], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.stdout.endswith("500\n"), done.stderr
    assert (done.stdout + done.stderr).count("KeyError: 'rare'") == 1
