"""Fixtures of the tests that build, pull and deploy as a user does."""

from __future__ import annotations

import urllib.request
from contextlib import suppress

import pytest

import idunno


@pytest.fixture
def client(cluster):
    """A connection. The model "built" is undeployed after the test."""
    with idunno.connect(cluster.directory) as connection:
        yield connection
        with suppress(idunno.NotFound):
            connection.undeploy("built", delete_volume=True)


@pytest.fixture
def call(gateway):
    """Returns the body of a response of the model "built", or of the server at `base`."""

    def body_of(path="/", body=None, base=f"{gateway}/web/built"):
        request = urllib.request.Request(base + path, body, {"content-type": "application/json"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
            return response.read().decode()

    return body_of
