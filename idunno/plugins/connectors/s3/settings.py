# Finds the endpoint, the region and the credentials where AWS's own tools look for them.
#
# obstore reads the AWS_* variables by itself, but no files, and it asks the instance metadata
# service even if AWS_EC2_METADATA_DISABLED forbids that. Credentials that obstore cannot fetch come
# from botocore, which is imported only for those (decision 4).
from __future__ import annotations

import configparser
import http.client
import importlib.util
import logging
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from idunno.plugins.connectors.interface import InvalidArgument, document_text
from idunno.plugins.connectors.interface.stores import extra_command, trusted_ca_file

if TYPE_CHECKING:
    from idunno.plugins.connectors.s3.temporary_credentials import TemporaryCredentials

log = logging.getLogger("idunno.client")

METADATA_ENDPOINT: Final = "http://169.254.169.254"
METADATA_S: Final = 1.0
"""Outside a cloud nothing responds there. AWS's tools wait as long."""
ANONYMOUS: Final = "no credentials"
_KEYS: Final = {
    "aws_access_key_id": "access_key_id",
    "aws_secret_access_key": "secret_access_key",
    "aws_session_token": "session_token",
}
_TEMPORARY: Final = ("role_arn", "sso_session", "sso_start_url", "credential_process")
_EXPORT: Final = 'first run `eval "$(aws configure export-credentials --format env)"`'
_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Credentials:
    origin: str
    """Which these are, for messages."""
    config: Mapping[str, str] = field(default_factory=dict, repr=False)
    """As obstore's settings."""
    provider: TemporaryCredentials | None = None


@dataclass(frozen=True, slots=True)
class Settings:
    endpoint: str
    """Empty for Amazon's own."""
    region: str
    certificates: str = field(repr=False)
    """The CAs that are trusted besides the system's, as PEM."""
    credentials: Credentials
    ca_file: str | None
    """For botocore, which takes one file: that of `certificates`, or else the system's."""


def find_settings(environment: Mapping[str, str]) -> Settings:
    """This blocks while it fetches credentials. Raises InvalidArgument, PermissionDenied,
    Unavailable."""
    given = {name: value for name, value in environment.items() if name.startswith("AWS_") and value}
    name = given.get("AWS_PROFILE") or given.get("AWS_DEFAULT_PROFILE") or "default"
    profile = _profile(name, given)
    variables = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
    endpoints = [*map(given.get, variables), profile.get("s3.endpoint_url"), profile.get("endpoint_url")]
    endpoint = next(filter(None, endpoints), "").rstrip("/")
    if endpoint:
        _check_endpoint(endpoint)
    region = given.get("AWS_REGION") or given.get("AWS_DEFAULT_REGION") or profile.get("region") or "us-east-1"
    bundle = given.get("AWS_CA_BUNDLE") or profile.get("ca_bundle")
    certificates = _certificates(bundle) if bundle and not endpoint.startswith("http://") else ""
    ca_file = str(Path(bundle).expanduser()) if bundle and certificates else trusted_ca_file()
    return Settings(endpoint, region, certificates, _credentials(given, name, profile, region), ca_file)


def _credentials(given: Mapping[str, str], name: str, profile: Mapping[str, str], region: str) -> Credentials:
    anonymous = Credentials(ANONYMOUS, {"skip_signature": "true"})
    if _is_set(given, "AWS_SKIP_SIGNATURE"):
        return anonymous
    if keys := _keys({key.lower(): value for key, value in given.items()}, "the environment"):
        return Credentials("the credentials in AWS_ACCESS_KEY_ID", keys)
    if "AWS_WEB_IDENTITY_TOKEN_FILE" in given and "AWS_ROLE_ARN" in given:
        return Credentials("the role in AWS_ROLE_ARN")
    origin = f"the AWS profile {name!r}"
    if "login_session" in profile or ("mfa_serial" in profile and "role_arn" in profile):
        raise InvalidArgument(f"{origin} uses `aws login` or an MFA code, which need AWS's own tools: {_EXPORT}")
    # Before the keys: beside a role, they are those of another identity.
    if any(key in profile for key in _TEMPORARY):
        return Credentials(
            origin, provider=with_botocore("temporary_credentials", origin).of_profile(name, region, origin)
        )
    if keys := _keys(profile, origin):
        return Credentials(f"the credentials of {origin}", keys)
    origin = "the container's role"
    if "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI" in given:
        return Credentials(origin)
    if "AWS_CONTAINER_CREDENTIALS_FULL_URI" in given:
        if "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE" in given:
            return Credentials(origin)
        # Without that file, obstore would take the instance's role.
        return Credentials(origin, provider=with_botocore("temporary_credentials", origin).of_container(given, origin))
    service = given.get("AWS_EC2_METADATA_SERVICE_ENDPOINT") or given.get("AWS_METADATA_ENDPOINT") or METADATA_ENDPOINT
    if not _is_set(given, "AWS_EC2_METADATA_DISABLED") and _has_role(service):
        return Credentials("the instance's role", {"metadata_endpoint": service.rstrip("/")})
    return anonymous


def with_botocore(module: str, purpose: str) -> ModuleType:
    """A module that imports botocore, which is missing after an upgrade without the extra."""
    if importlib.util.find_spec("botocore") is None:
        raise InvalidArgument(f"{purpose} needs botocore: run `{extra_command('s3')}`")
    return importlib.import_module(f"idunno.plugins.connectors.s3.{module}")


def _certificates(bundle: str) -> str:
    """A bundle that cannot be used is no error, since the system's CAs may be enough."""
    try:
        certificates = "\n".join(_CERTIFICATE.findall(Path(bundle).expanduser().read_text("latin-1")))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=certificates)
    except ssl.SSLError, ValueError, TypeError:
        log.warning("the CA bundle %s is ignored: it must hold certificates in PEM format", bundle)
    except OSError as error:
        log.warning("the CA bundle %s is ignored: %s", bundle, error.strerror)
    else:
        return certificates
    return ""


def _is_set(given: Mapping[str, str], name: str) -> bool:
    return given.get(name, "").lower() in ("true", "1", "yes", "on")


def _keys(values: Mapping[str, str], where: str) -> dict[str, str]:
    keys = {ours: values[theirs].strip() for theirs, ours in _KEYS.items() if values.get(theirs)}
    if ("access_key_id" in keys) != ("secret_access_key" in keys):
        raise InvalidArgument(f"{where} has only one of the access key's id and its secret: give both")
    if not all(value.isascii() and value.isprintable() for value in keys.values()):
        raise InvalidArgument(f"the credentials in {where} contain a line break or another odd character: correct them")
    return keys if "access_key_id" in keys else {}


def _profile(name: str, given: Mapping[str, str]) -> dict[str, str]:
    config = _sections(given.get("AWS_CONFIG_FILE", "~/.aws/config"))
    credentials = _sections(given.get("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"))
    parts = [config.get(name) if name == "default" else None, config.get(f"profile {name}"), credentials.get(name)]
    if name != "default" and all(part is None for part in parts):
        raise InvalidArgument(f"there is no AWS profile {name!r} in ~/.aws/config or credentials: check AWS_PROFILE")
    profile = {key: value for part in parts for key, value in (part or {}).items()}
    for line in config.get(f"services {profile.get('services')}", {}).get("s3", "").splitlines():
        key, _, value = line.partition("=")
        profile[f"s3.{key.strip()}"] = value.strip()
    return profile


def _sections(path: str) -> dict[str, dict[str, str]]:
    parser = configparser.RawConfigParser()
    try:
        parser.read_string(document_text(Path(path).expanduser().read_bytes()))
    except FileNotFoundError, NotADirectoryError:
        return {}
    except OSError as error:
        raise InvalidArgument(f"{path} cannot be read: {error.strerror}; check its permissions") from None
    except configparser.Error, UnicodeError:  # their messages quote the line, which may be a secret
        raise InvalidArgument(f"{path} is not a valid AWS settings file: check it with `aws configure list`") from None
    return {" ".join(section.split()): dict(parser[section]) for section in parser.sections()}


def _check_endpoint(endpoint: str) -> None:
    try:
        parts = urlsplit(endpoint)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid or not endpoint.isascii() or any(one in "@?#" or one.isspace() for one in endpoint):
        raise InvalidArgument("the S3 endpoint is not valid: set AWS_ENDPOINT_URL to http(s)://HOST[:PORT]")


def _has_role(service: str) -> bool:
    """Whether this is an EC2 instance with a role. obstore would try for much longer, and then fail
    where a public bucket needs no credentials."""
    try:
        connection = http.client.HTTPConnection(urlsplit(service).netloc, timeout=METADATA_S)
        try:
            connection.request("PUT", "/latest/api/token", headers={"X-aws-ec2-metadata-token-ttl-seconds": "60"})
            response = connection.getresponse()
            token = response.read(4096)
            headers = {"X-aws-ec2-metadata-token": token} if response.status == 200 else {}
            connection.request("GET", "/latest/meta-data/iam/security-credentials/", headers=headers)
            return connection.getresponse().status == 200
        finally:
            connection.close()
    except OSError, ValueError, http.client.HTTPException:
        return False
