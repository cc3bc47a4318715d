# Nothing here opens a bucket. The only metadata service is a fake on loopback.
from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from idunno.base.errors import InvalidArgument
from idunno.plugins.connectors.s3.buckets import split_url
from idunno.plugins.connectors.s3.settings import ANONYMOUS, find_settings

CONFIG = """
[default]
region = eu-west-1
[profile  lab]
region = us-west-2
services = local
aws_access_key_id = config-id
aws_secret_access_key = config-secret
[services local]
s3 =
  endpoint_url = http://127.0.0.1:9/
[profile mfa]
role_arn = scoring
mfa_serial = phone
"""
CREDENTIALS = """
[default]
aws_access_key_id = default-id
aws_secret_access_key = default%secret
[lab]
aws_access_key_id = lab-id
aws_secret_access_key = lab-secret
aws_session_token = lab-token
"""


@pytest.fixture
def find(tmp_path):
    def find(config=CONFIG, credentials=CREDENTIALS, **variables):
        (tmp_path / "config").write_text(config)
        (tmp_path / "credentials").write_text(credentials)
        files = {"AWS_CONFIG_FILE": f"{tmp_path}/config", "AWS_SHARED_CREDENTIALS_FILE": f"{tmp_path}/credentials"}
        return find_settings(files | {"AWS_EC2_METADATA_DISABLED": "true"} | variables)

    return find


def test_variables_come_before_profiles_and_credentials_before_config(find):
    default, lab = find(), find(AWS_PROFILE="lab")
    assert (default.region, default.endpoint) == ("eu-west-1", "")
    assert default.credentials.config == {"access_key_id": "default-id", "secret_access_key": "default%secret"}
    assert (lab.region, lab.endpoint) == ("us-west-2", "http://127.0.0.1:9")
    assert list(lab.credentials.config.values()) == ["lab-id", "lab-secret", "lab-token"]
    assert "secret" not in repr(lab)
    given = find(
        AWS_PROFILE="lab", AWS_ACCESS_KEY_ID="a", AWS_SECRET_ACCESS_KEY="b", AWS_ENDPOINT_URL="http://127.0.0.1:8"
    )
    assert (list(given.credentials.config.values()), given.endpoint) == (["a", "b"], "http://127.0.0.1:8")
    assert find(AWS_SKIP_SIGNATURE="true").credentials.origin == ANONYMOUS


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"AWS_PROFILE": "missing"}, "no AWS profile 'missing'"),
        ({"AWS_PROFILE": "mfa"}, "export-credentials"),
        ({"AWS_SECRET_ACCESS_KEY": "hidden"}, "give both"),
        ({"AWS_ACCESS_KEY_ID": "hid\nden", "AWS_SECRET_ACCESS_KEY": "hidden"}, "line break"),
        ({"AWS_ENDPOINT_URL": "127.0.0.1:9"}, "HOST"),
        ({"AWS_ENDPOINT_URL": "http://id:hidden@127.0.0.1:9"}, "HOST"),
        ({"credentials": "aws_secret_access_key = hidden"}, "not a valid AWS settings file"),
    ],
)
def test_wrong_settings_are_named_without_their_secrets(find, given, message):
    with pytest.raises(InvalidArgument, match=message) as raised:
        find(**given)
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize(("disabled", "status", "asked"), [("true", 200, 0), ("", 200, 2), ("", 404, 2)])
def test_the_metadata_service_is_asked_last_and_only_if_allowed(find, disabled, status, asked):
    paths = []

    class Metadata(BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            self.send_response_only(status)
            self.end_headers()

        do_PUT = do_GET

    with HTTPServer(("127.0.0.1", 0), Metadata) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            fake = {"AWS_EC2_METADATA_SERVICE_ENDPOINT": f"http://127.0.0.1:{server.server_port}"}
            assert "profile" in find(AWS_EC2_METADATA_DISABLED=disabled, **fake).credentials.origin
            found = find("", "", AWS_EC2_METADATA_DISABLED=disabled, **fake)
        finally:
            server.shutdown()
    assert len(paths) == asked
    assert found.credentials.origin == ("the instance's role" if asked and status == 200 else ANONYMOUS)


def test_a_key_is_literal():
    assert split_url("s3://data/a b/t=1%3A2?#/") == ("data", "a b/t=1%3A2?#")


@pytest.mark.parametrize(
    "url", ["s3://", "s3://id:hid/den@data/a", "s3://data/a/../b", "s3://data//a", "s3://data/a\n"]
)
def test_an_odd_url_is_refused(url):
    with pytest.raises(InvalidArgument) as raised:
        split_url(url)
    assert "hid" not in str(raised.value)
