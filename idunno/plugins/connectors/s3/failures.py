"""Sorts failed requests by S3's error code, or else by their status, and explains them.

No message has a credential. A server may repeat them in its response, so only the code is taken
from that. obstore has no attributes for code and status, so they are parsed from its text.
"""

from __future__ import annotations

import re
from typing import Final

from obstore import exceptions

from idunno.plugins.connectors.interface import (
    Conflict,
    IdunnoError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from idunno.plugins.connectors.s3.settings import ANONYMOUS, Settings

ERRORS: Final = (exceptions.BaseError, FileNotFoundError)
_RIGHTS: Final = {"list": "ListBucket", "read": "GetObject", "write": "PutObject", "delete": "DeleteObject"}
_TRANSIENT: Final = re.compile(
    r"RequestTimeout\w*|PriorRequestNotComplete|IncompleteBody|InternalError|ServiceUnavailable|OperationAborted"
    r"|ConditionalRequestConflict|SlowDown\w*|.*Throttl\w+|TooManyRequests\w*|(Request|Bandwidth)LimitExceeded"
)
"""Whatever the status: Amazon sends several of them with 400."""
_WRONG_REGION: Final = ("PermanentRedirect", "AuthorizationHeaderMalformed", "IllegalLocationConstraintException")
_STEPS: Final = {
    "InvalidObjectState": "restore the object from its archive",
    "NotImplemented": "use a server that has this operation",
    "QuotaExceeded": "free some space, or raise the quota",
    "XMinioAdminBucketQuotaExceeded": "free some space, or raise the quota",
    "XMinioStorageFull": "free some space on the server",
}
"""For codes whose status suggests another cause."""


class Failure:
    """One of ERRORS. `code` and `status` are empty if there was none."""

    def __init__(self, error: Exception) -> None:
        self._error, self.text = error, str(error)
        self.code = self._found(r"<Code>([\w.]{1,64})</Code>")
        self.status = self._found(r"status code: (\d{3})")
        self._certificate_fault = self._found(r"InvalidCertificate\(\s*(?:Other\w*\(\s*)*(\w+)")

    @property
    def is_transient(self) -> bool:
        if self.code in _STEPS or self.is_not_implemented or self.is_wrong_region or self._certificate_fault:
            return False
        is_unanswered = not self.status and isinstance(self._error, exceptions.GenericError)
        return bool(_TRANSIENT.fullmatch(self.code)) or is_unanswered or self.status.startswith(("5", "408", "429"))

    @property
    def is_not_implemented(self) -> bool:
        return self.code == "NotImplemented" or self.status == "501"

    @property
    def is_wrong_region(self) -> bool:
        return self.code in _WRONG_REGION or "configured region" in self.text

    @property
    def is_rejected_response(self) -> bool:
        """The server has responded, but with a key or a header that obstore does not take."""
        return isinstance(self._error, exceptions.InvalidPathError) or "contained non UTF-8 characters" in self.text

    def explained(self, verb: str, url: str, settings: Settings, found_region: str | None) -> IdunnoError:
        code, status, region = self.code, self.status, found_region or settings.region
        what, server = f"cannot {verb} {url}", settings.endpoint or f"Amazon S3 in {region}"
        if self.is_transient:
            cause = self._found(r"(?i)(connection (?:refused|reset)|timed ?out|dns error|broken pipe)").lower()
            reason = code or (status and f"status {status}") or cause.replace("timedout", "timed out")
            return Unavailable(
                f"{what}: {server} is not available ({reason or 'no valid response'}); check the server, and try again"
            )
        if code == "NoSuchBucket":
            return NotFound(f"{what}: {server} has no bucket {url.split('/')[2]}; check its name and AWS_ENDPOINT_URL")
        if code == "RequestTimeTooSkewed":
            return Unavailable(f"{what}: the clocks of this machine and of {server} differ; synchronize them")
        if isinstance(self._error, exceptions.AlreadyExistsError):
            return Conflict(f"{what}: it exists already; name another key")
        if status == "412" or isinstance(self._error, exceptions.PreconditionError):
            return Conflict(f"{what}: it was replaced meanwhile; try again when nothing writes to it")
        if status == "404":
            return NotFound(f"{what}: {server} has no such object; check the bucket and the key")
        if self.is_wrong_region:
            step = "AWS_REGION and AWS_ENDPOINT_URL" if settings.endpoint else "AWS_REGION"
            if found_region:
                return InvalidArgument(f"{what}: {server} does not serve the bucket's region {region}; check {step}")
            return InvalidArgument(f"{what}: the bucket is not in {region}; set {step} for its region")
        if fault := self._certificate_fault:
            return Unavailable(
                f"{what}: the certificate of {server} is not trusted ({fault}); it must be valid for that host, "
                "and signed by a CA of the system or in the PEM file that AWS_CA_BUNDLE names"
            )
        if (status in ("401", "403") and code not in _STEPS) or code in ("ExpiredToken", "InvalidToken"):
            origin, step = settings.credentials.origin, "check them"
            if origin == ANONYMOUS:
                step = "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            elif code in ("", "AccessDenied"):
                step += f", and that they have the right s3:{_RIGHTS[verb]}"
            return PermissionDenied(f"{what}: {server} denies access with {origin}{code and f' ({code})'}; {step}")
        step = _STEPS.get(code, "check the URL and the endpoint")
        return InvalidArgument(f"{what}: {server} responds with {code or status or 'an error'}; {step}")

    def _found(self, pattern: str) -> str:
        return found[1] if (found := re.search(pattern, self.text)) else ""
