"""Object Lock, policies, regions, private CAs and temporary credentials, against a mock."""

from __future__ import annotations

import asyncio
import hashlib
import io
import json
import os
import ssl
import sys
from datetime import UTC, datetime, timedelta

import pytest
from botocore import tokens
from botocore.utils import ContainerMetadataFetcher

from idunno.base.errors import InvalidArgument, PermissionDenied, Unavailable
from idunno.client.jobs.connectors import Source, target_of
from idunno.client.sources.bucket import fetch_model
from idunno.plugins.connectors.s3 import backups, temporary_credentials
from idunno.plugins.connectors.s3.store import open_bucket
from tests.connectors.brokers.support import make_certificate
from tests.connectors.s3.mock_aws import LARGE, TABLE, MockAws, read


@pytest.mark.parametrize("has_lock", [False, True])
@pytest.mark.parametrize("content", [b"small", LARGE], ids=["put", "parts"])
async def test_results_have_checksums_only_for_a_bucket_that_demands_them(aws, has_lock, content):
    aws.has_object_lock = has_lock
    await target_of("s3://lake/out.csv").check(source=None)
    await open_bucket("s3://lake/out.csv").upload(io.BytesIO(content), None)
    assert (aws.objects["lake/out.csv"], aws.uploads) == (content, {})
    assert any(aws.checksums) == has_lock


async def test_a_backup_goes_to_a_locked_bucket_in_another_region(aws, tmp_path):
    aws.has_object_lock, aws.regions["vault"] = True, "eu-north-1"
    (tmp_path / "snapshot").write_bytes(LARGE)
    archive = backups.Prefix("s3://vault/b")
    await asyncio.gather(*(archive.write(f"blocks/{n}", bytes([n])) for n in range(8)))
    await archive.write("snapshot", tmp_path / "snapshot")
    archive, copy = backups.Prefix("s3://vault/b"), io.BytesIO()
    await archive.download("snapshot", copy)
    assert copy.getvalue() == LARGE
    assert [await archive.read(key, size) async for key, size in archive.sizes("blocks")] == [
        bytes([n]) for n in range(8)
    ]


@pytest.mark.parametrize("status", [301, 400])
@pytest.mark.parametrize("url", ["s3://lake/customers/a.csv", "s3://lake/customers/"])
async def test_each_bucket_is_used_in_its_own_region(aws, status, url):
    aws.regions, aws.wrong_region_status = {"lake": "eu-west-1", "scores": "ap-south-1"}, status
    await target_of("s3://scores/out.csv").check(source=Source(url))
    await open_bucket("s3://scores/out.csv").upload(io.BytesIO(await read(url)), None)
    assert aws.objects["scores/out.csv"] == TABLE


async def test_a_region_that_is_no_name_is_not_followed(aws):
    aws.regions["lake"] = "a.example/b"
    with pytest.raises(InvalidArgument, match="the bucket is not in us-east-1"):
        await read()


async def test_a_policy_for_one_folder_allows_it_without_its_slash(aws, tmp_path):
    aws.allowed_prefix = "customers/"
    assert await read("s3://lake/customers") == TABLE
    assert (await fetch_model("s3://lake/customers", tmp_path, None) / "a.csv").read_bytes() == TABLE
    with pytest.raises(PermissionDenied, match="cannot read s3://lake/others"):
        await read("s3://lake/others")
    aws.objects.clear()
    with pytest.raises(PermissionDenied):
        await read("s3://lake/customers")


async def test_a_private_ca_is_trusted_if_the_variable_or_the_profile_names_it(aws, tmp_path, monkeypatch, caplog):
    certificate, key = make_certificate(tmp_path, "store")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    bundle = tmp_path / "bundle.pem"
    bundle.write_text(f"\ufeff# Zürich\n{make_certificate(tmp_path, 'other')[0].read_text()}{certificate.read_text()}")
    (tmp_path / "config").write_text("[default]\nca_bundle = ~/bundle.pem")
    with MockAws(context) as server:
        server.objects, server.regions = aws.objects, {"lake": "eu-west-1"}
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.endpoint)
        for unusable in (key, tmp_path / "missing"):
            monkeypatch.setenv("AWS_CA_BUNDLE", str(unusable))
            with pytest.raises(Unavailable, match=r"certificate .* is not trusted \(UnknownIssuer\).*AWS_CA_BUNDLE"):
                await read()
            assert f"{unusable} is ignored" in caplog.text
        monkeypatch.setenv("AWS_CA_BUNDLE", str(bundle))
        assert await read() == TABLE
        monkeypatch.delenv("AWS_CA_BUNDLE")
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        assert await read() == TABLE


@pytest.fixture
def without_keys(aws, monkeypatch):
    """If the instance's role were asked for, the mock would see it."""
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", aws.endpoint)
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{aws.endpoint}/container")
    monkeypatch.setattr(ContainerMetadataFetcher, "SLEEP_TIME", 0)
    yield
    assert not [path for path in aws.paths if path.startswith("/latest")]


@pytest.mark.usefixtures("without_keys")
@pytest.mark.parametrize("given", ["", "TOKEN", "TOKEN_FILE"])
async def test_a_container_gets_its_role_with_either_token_or_none(aws, monkeypatch, tmp_path, given):
    if given:
        aws.container_token = "hidden"
        (tmp_path / "token").write_text("hidden")
        monkeypatch.setenv(
            f"AWS_CONTAINER_AUTHORIZATION_{given}", "hidden" if given == "TOKEN" else f"{tmp_path}/token"
        )
    assert await read() == TABLE
    assert set(aws.signers) == {"container-1"}


@pytest.mark.usefixtures("without_keys")
async def test_credentials_are_renewed_and_a_failure_names_their_source(aws, monkeypatch):
    monkeypatch.setattr(temporary_credentials, "REUSE_S", 0)
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", "hidden")
    aws.container_token, aws.lifetime_s = "hidden", 3600
    archive = backups.Prefix("s3://lake/b")
    await archive.write("first", b"")
    later = datetime.now(UTC) + timedelta(seconds=3590)
    aws.lifetime_s = 7200
    fetched = archive._bucket._settings.credentials.provider._credentials
    monkeypatch.setattr(fetched, "_time_fetcher", lambda: later)
    await archive.write("second", b"")
    assert aws.signers == ["container-1", "container-2"]
    aws.container_token = "another"
    with pytest.raises(PermissionDenied, match="cannot get credentials for the container's role") as raised:
        await read()
    assert "hidden" not in str(raised.value)


CONFIG = """
[profile base]
aws_access_key_id = base
aws_secret_access_key = hidden
[profile role]
role_arn = arn:aws:iam::123456789012:role/scoring
source_profile = base
[profile denied]
role_arn = arn:aws:iam::123456789012:role/scoring
source_profile = process
[profile process]
credential_process = cat {home}/keys.json
[profile failing]
credential_process = sh -c "echo hidden >&2; exit 1"
[profile silent]
credential_process = cat {home}/pipe
[profile sso]
sso_session = work
sso_account_id = 123456789012
sso_role_name = scoring
[profile expired]
sso_session = old
sso_account_id = 123456789012
sso_role_name = scoring
[profile incomplete]
sso_session = work
[sso-session work]
sso_region = us-east-1
sso_start_url = http://127.0.0.1/work
[sso-session old]
sso_region = us-east-1
sso_start_url = http://127.0.0.1/old
"""


@pytest.fixture
def profiles(without_keys, monkeypatch, tmp_path):
    (tmp_path / "config").write_text(CONFIG.format(home=tmp_path))
    (tmp_path / "keys.json").write_text('{"Version": 1, "AccessKeyId": "process-1", "SecretAccessKey": "hidden"}')
    for session, year in (("work", 2999), ("old", 2001)):
        token = {"accessToken": "hidden", "expiresAt": f"{year}-01-01T00:00:00Z"}
        (tmp_path / f"{hashlib.sha1(session.encode()).hexdigest()}.json").write_text(json.dumps(token))
    monkeypatch.setattr(tokens.SSOTokenProvider, "_SSO_TOKEN_CACHE_DIR", str(tmp_path))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    return lambda name: monkeypatch.setenv("AWS_PROFILE", name)


@pytest.mark.parametrize("name", ["role", "process", "sso"])
async def test_a_profile_with_temporary_credentials_is_followed(aws, profiles, name):
    profiles(name)
    assert await read() == TABLE
    assert set(aws.signers) == {f"{name}-1"}


@pytest.mark.parametrize(
    ("name", "advice"),
    [("denied", "AccessDenied"), ("failing", "aws sts"), ("expired", "aws sso login"), ("incomplete", "aws sts")],
)
async def test_a_profile_that_fails_is_not_replaced_by_another_identity(aws, profiles, name, advice):
    profiles(name)
    with pytest.raises(PermissionDenied, match=f"profile '{name}'.*{advice}") as raised:
        await read()
    assert "hidden" not in str(raised.value)
    assert not aws.signers


async def test_a_silent_credential_process_has_a_deadline(profiles, monkeypatch, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    monkeypatch.setattr(temporary_credentials, "FETCH_S", 0.01)
    profiles("silent")
    with pytest.raises(Unavailable, match="gave no credentials"):
        await read()
    (tmp_path / "pipe").write_text("")


async def test_only_temporary_credentials_need_botocore(profiles, monkeypatch):
    monkeypatch.setitem(sys.modules, "botocore", None)
    profiles("base")
    assert await read() == TABLE
    profiles("role")
    with pytest.raises(InvalidArgument, match=r"idunno\[s3\]"):
        await read()
