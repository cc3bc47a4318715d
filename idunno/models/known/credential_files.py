"""The files that hold credentials, for the sandbox, images and `--fetch`. Paths are relative."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable
from typing import Final

ENV_FILE: Final = re.compile(r"(.*/)?(\.(flask)?env([._-][^/]*)?|[^/]*\.env(\.local)?)")
_EXAMPLE: Final = "(example|sample|template|dist)"
ENV_TEMPLATE: Final = re.compile(rf"(.*/)?(\.env[^/]*[._-]{_EXAMPLE}(\.docker)?|{_EXAMPLE}\.env)")
PRODUCTION_ENV_FILE: Final = re.compile(r".*\.env(\.prod\w*)?")
CONFIGURATION: Final = (".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".conf")
TOOL_SETTINGS: Final = (".flaskenv", ".npmrc", ".yarnrc", ".yarnrc.yml", ".condarc", ".gitconfig", "pip.conf")
"""A build needs these, and only some hold credentials."""

_FILES: Final = re.compile(
    r"(?i).*\.(env|key|p12|pfx|ppk|jks|keytab|tfvars|tfstate.*)|id_(rsa|dsa|ecdsa|ed25519)|kubeconfig|pip\.conf"
    r"|(?!(reset|forgot|change)[_-]password\.txt)"  # these are templates of mails
    r"(.*[._-])?(secrets?|credentials?|creds|passwords?|(api|access)[_-]?keys?)(\.(json|ya?ml|toml|ini|cfg|txt|csv))?"
    r"|(client_secret.*|token|kaggle)\.json"
)
_HIDDEN: Final = re.compile(
    r"(?i)\.(env(?!iron).*|ssh|aws|azure|gcloud|gcp|oci|kube|gnupg|kaggle|huggingface|terraform.*|netrc|pypirc"
    r"|boto|s3cfg|my\.cnf|databrickscfg|dockercfg|renviron|modal\.toml|mcp\.json"
    r"|.*(secret|token(?!izer)|credential|creds|pass(wd|word|\b)|auth|keys?\b|history).*)"
)
_PATHS: Final = re.compile(
    r"(.*/)?(\.docker/config\.json|\.config/(gcloud|gh|rclone)|\.dvc/config\.local|huggingface/(stored_)?tokens?"
    r"|_netrc|[^/]+\.env(~|\.(bak|backup|old|orig|local)))"
)
_OF_A_LOGIN: Final = re.compile(
    r"(^|/)(token|stored_tokens|\.git/config|cookies\.txt|kaggle\.json|(secrets|credentials)\.(toml|json))$"
    r"|(^|/)\.(ssh|aws|azure|config/gcloud)(/|$)"
)
_PRIVATE_KEY: Final = re.compile(r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY")
_PASSWORD: Final = re.compile(r"://[\w.%-]{0,99}:[^\s/@{}$<%]{1,200}@")


def is_credential_store(path: str) -> bool:
    """Whether a tool keeps credentials in this file or folder, or it is a copy of an env file."""
    is_listed = _HIDDEN.fullmatch(posixpath.basename(path)) or _PATHS.fullmatch(path)
    return bool(is_listed) and not ENV_TEMPLATE.fullmatch(path)


def is_credential_file(path: str, read: Callable[[str], str]) -> bool:
    """Whether a file is named like credentials, or has a private key."""
    base = posixpath.basename(path)
    may_be_key = path.endswith((".pem", ".txt", *CONFIGURATION)) or "." not in base
    return bool(_FILES.fullmatch(base) or (may_be_key and _PRIVATE_KEY.search(read(path))))


def has_password(path: str, read: Callable[[str], str]) -> bool:
    """Whether a file has a URL with a password."""
    return path.endswith((".py", ".txt", *CONFIGURATION)) and bool(_PASSWORD.search(read(path)))


def is_saved_login(path: str) -> bool:
    """Whether a file that a run has written holds credentials. A name such as vocabulary.key does
    not tell that, since it may be part of a download."""
    return is_credential_store(path) or bool(_OF_A_LOGIN.search(path))
