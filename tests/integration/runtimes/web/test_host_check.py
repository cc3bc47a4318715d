"""The real frameworks' checks of host names. Django's settings need a new process."""

import json
import subprocess
import sys

import pytest

SCRIPT = """
import asyncio, json, pathlib
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from flask import Flask
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.responses import Response
from idunno.runtimes.web.common.host_check import rejected_hosts
from idunno.runtimes.web.host import Host

async def own_check(scope, receive, send):
    await Response(status_code=404 if (b"host", b"localhost") in scope["headers"] else 421)(scope, receive, send)

settings.configure(ALLOWED_HOSTS=["shop.test"], ROOT_URLCONF=(), MIDDLEWARE=["django.middleware.common.CommonMiddleware"])
flask = Flask("app")
flask.config["TRUSTED_HOSTS"] = ["shop.test"]
APPS = {
    "ALLOWED_HOSTS": get_wsgi_application(),
    "TRUSTED_HOSTS": flask,
    "TrustedHostMiddleware": TrustedHostMiddleware(Response(), ["shop.test"]),
    "own": own_check,
    "open": Flask("open"),
    "closed": Response(status_code=403),
}

async def advice(app, hosts, loaded=None):
    found = await asyncio.to_thread(rejected_hosts, Host(app, pathlib.Path(), 1), hosts, loaded)
    return found.subject, found.text

async def main():
    found = {name: await advice(app, ["shop.test", "shop.localhost"]) for name, app in APPS.items()}
    # Django in this process needs no request, so it does not matter what one would get.
    found["unasked"] = await advice(APPS["open"], ["shop.test", "shop.localhost"], APPS["ALLOWED_HOSTS"])
    print(json.dumps(found | {"underscore": await advice(APPS["ALLOWED_HOSTS"], ["my_shop.localhost"])}))

asyncio.run(main())
"""


@pytest.mark.slow
def test_only_an_app_that_rejects_a_host_name_is_reported_with_its_setting():
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=60, check=False)
    assert not done.returncode, done.stderr
    found = json.loads(done.stdout)
    for setting in ("ALLOWED_HOSTS", "TRUSTED_HOSTS", "TrustedHostMiddleware"):
        assert found[setting][0] == "shop.localhost"
        assert setting in found[setting][1]
    assert found["unasked"] == found["ALLOWED_HOSTS"]
    assert found["own"][0] == "shop.test,shop.localhost"
    assert found["open"] == found["closed"] == ["", ""]
    assert found["underscore"][1]
    assert not found["underscore"][0]  # no setting would help
