"""Temporary credentials that botocore fetches and renews (decision 4): those of single sign-on, an
assumed role, a `credential_process`, and a container's credential server.

botocore's messages may quote a response or a program's output, so none is passed on.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from botocore import exceptions
from botocore.credentials import ContainerProvider, create_credential_resolver
from botocore.session import Session

from idunno.plugins.connectors.interface import IdunnoError, PermissionDenied, Unavailable

if TYPE_CHECKING:
    from obstore.store import S3Credential

FETCH_S: Final = 60.0
"""A `credential_process` may wait for its user to unlock a password manager."""
REUSE_S: Final = 10.0
"""How long obstore uses the credentials before it asks again. botocore decides when to renew."""
_OTHER_IDENTITIES: Final = ("ec2-credentials-file", "boto-config", "container-role", "iam-role")
"""botocore would go on to these if a profile is incomplete."""
_SIGN_ON_ERRORS: Final = (exceptions.SSOError, exceptions.TokenRetrievalError)


class TemporaryCredentials:
    """A credential provider for obstore. Creating it and calling it block, and raise
    PermissionDenied or Unavailable."""

    refresh_threshold = timedelta(0)

    def __init__(self, load: Callable[[], Any], origin: str, advice: str) -> None:
        self._load, self._origin, self._advice = load, origin, advice
        self._credentials: Any = None
        self.error: IdunnoError | None = None
        """Of the last call. obstore reports only that it failed."""
        self()

    def __call__(self) -> S3Credential:
        fetched: Future[Any] = Future()
        threading.Thread(target=self._fetch, args=[fetched], name="idunno-credentials", daemon=True).start()
        if not wait([fetched], FETCH_S).done:
            self.error = Unavailable(f"{self._origin} gave no credentials within {FETCH_S:.0f} s: {self._advice}")
        elif failure := fetched.exception():
            self.error = self._explained(failure)
        else:
            self.error = None
        if self.error is not None:
            raise self.error
        keys = fetched.result()
        return {
            "access_key_id": keys.access_key,
            "secret_access_key": keys.secret_key,
            "token": keys.token,
            "expires_at": datetime.now(UTC) + timedelta(seconds=REUSE_S),
        }

    def load_credentials(self) -> Any:
        """Makes it a credential provider for botocore too."""
        return self._credentials

    def _fetch(self, fetched: Future[Any]) -> None:
        try:
            self._credentials = self._credentials or self._load()
            if self._credentials is None:
                raise exceptions.NoCredentialsError
            keys = self._credentials.get_frozen_credentials()
            if not all(text.isascii() and text.isprintable() for text in (keys.access_key, keys.token or "")):
                raise ValueError("not valid in a header")
            fetched.set_result(keys)
        except Exception as error:  # noqa: BLE001 - botocore lets those of json, open and Popen through
            fetched.set_exception(error)

    def _explained(self, error: BaseException) -> IdunnoError:
        what = f"cannot get credentials for {self._origin}"
        if isinstance(error, _SIGN_ON_ERRORS):
            return PermissionDenied(f"{what}: its single sign-on is missing or has expired; run `aws sso login`")
        if isinstance(error, exceptions.ClientError):
            code = re.sub(r"\W", "", str(error.response.get("Error", {}).get("Code", "")))[:64]
            return PermissionDenied(f"{what}: {error.operation_name} is refused ({code}); {self._advice}")
        kind = Unavailable if isinstance(error, exceptions.ConnectionError) else PermissionDenied
        return kind(f"{what} ({type(error).__name__}): {self._advice}")


def of_profile(name: str, region: str, origin: str) -> TemporaryCredentials:
    def load() -> Any:
        session = Session(profile=name)
        resolver = create_credential_resolver(session, region_name=region)
        for method in _OTHER_IDENTITIES:
            resolver.remove(method)
        return resolver.load_credentials()

    return TemporaryCredentials(load, origin, "`aws sts get-caller-identity` shows what is wrong")


def of_container(variables: Mapping[str, str], origin: str) -> TemporaryCredentials:
    advice = (
        "check that AWS_CONTAINER_CREDENTIALS_FULL_URI is a running server on loopback or with https, "
        "and AWS_CONTAINER_AUTHORIZATION_TOKEN"
    )
    return TemporaryCredentials(ContainerProvider(variables).load, origin, advice)
