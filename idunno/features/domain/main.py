"""The process that talks to the CA (RFC 8555 and 9773). Its input and output are lines of JSON.

Certbot's `acme` signs and sends the requests. The steps are here, since its own have no `replaces`
and no change of keys, and ignore most Retry-After headers."""

from __future__ import annotations

import hmac
import math
import os
import random
import sys
import time
from datetime import datetime
from email.utils import mktime_tz, parsedate_tz
from typing import Any, Final

import msgspec
import requests
from acme import challenges, client, errors, jws
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.errors import Error as JoseError
from josepy.interfaces import JSONDeSerializable
from josepy.json_util import encode_b64jose
from josepy.jwa import ES256
from josepy.jwk import JWK, JWKEC

from idunno.base.memory_files import memory_file
from idunno.base.version import VERSION
from idunno.features.domain.core.attempts import (
    CHECK_S,
    VALIDATIONS,
    Advice,
    Challenge,
    Failure,
    Issued,
    Registered,
    Request,
)
from idunno.wire.certificates import make_key

REQUEST_S: Final = 20
POLL_S: Final = 90
"""For a validation, and for the issuance. Certbot waits as long."""
RETRIES: Final = 10
"""Of one request."""
PAUSE_MAX_S: Final = 5


class Refusal(Exception):
    """A problem document of the CA."""

    def __init__(self, problem: dict[str, Any], status: int = 0, retry_after_s: int = 0) -> None:
        kind = str(problem.get("type", "protocol")).rpartition(":")[2][:40]
        is_outage = status >= 500 or kind == "serverInternal"  # a failed validation has no status of its own
        self.status = status
        self.kind = "unavailable" if is_outage else "rateLimited" if status == 429 else kind
        self.is_busy = self.kind in ("unavailable", "rateLimited")
        parts = [
            one.get(field) for one in (problem, *problem.get("subproblems", ())) for field in ("detail", "instance")
        ]
        detail = "; ".join(filter(None, parts))[:2_000]
        # Let's Encrypt reads from replicas, which may not yet have what it has just written.
        is_lag = (status, kind) == (404, "malformed") or kind in ("accountDoesNotExist", "orderNotReady")
        is_transient = is_lag or is_outage or retry_after_s > 0
        self.failure = Failure(self.kind, detail, retry_after_s, is_transient)


class Payload(JSONDeSerializable):
    """Any JSON object, as the library takes it."""

    def __init__(self, fields: Any) -> None:
        self._fields = fields

    def to_partial_json(self) -> Any:
        return self._fields

    @classmethod
    def from_json(cls, jobj: Any) -> Payload:
        return cls(jobj)


class Session:
    """The conversation with the CA about one host."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._key, *self._former_keys = (
            account_key(pem, request.domain.acme_directory) for pem in request.account_keys
        )
        self._net: Any = client.ClientNetwork(
            self._key, alg=ES256, user_agent=f"idunno/{VERSION} acme-python", timeout=REQUEST_S
        )
        if request.domain.acme_ca:
            os.write(file := memory_file("acme-ca"), request.domain.acme_ca.encode())
            self._net.verify_ssl = f"/proc/self/fd/{file}"  # type: ignore[assignment]  # requests takes a path
        self._net.session.hooks["response"].append(_raise_refusal)
        self._directory = self._net.get(request.domain.acme_directory).json()

    def order(self) -> Issued:
        self._register()
        _await_leader(Registered())
        placed = self._place()
        url = placed.headers["Location"]
        for authorization in placed.json()["authorizations"]:
            self._authorize(authorization)

        key = make_key().decode()
        order = self._poll(url, self._post(url))
        if order["status"] == "ready":
            finalized = self._post(order["finalize"], {"csr": _signing_request(key, self._request.host)})
            order = self._poll(url, finalized, "ready")  # a replica may lag
        if order["status"] != "valid":
            raise Refusal(order.get("error") or {"type": "refused", "detail": f"the order is {order['status']}"})
        return Issued(self._post(order["certificate"]).text, key, "renewalInfo" in self._directory)

    def advice(self) -> Advice:
        if self._request.host == self._request.domain.name:  # the email address may have changed
            self._register()
            _await_leader(Registered())
        if not (name := self._certificate_id()):
            return Advice()
        response = self._net.get(f"{self._directory['renewalInfo'].rstrip('/')}/{name}")
        window = response.json()["suggestedWindow"]
        start_s, end_s = (datetime.fromisoformat(window[edge]).timestamp() for edge in ("start", "end"))
        if end_s <= start_s:
            return Advice()
        renew_s = random.Random(name).uniform(start_s, end_s)  # the same at each check
        return Advice(max(1, int(1000 * renew_s)), _retry_after_s(response) or CHECK_S)

    def _register(self) -> None:
        """Find or create the account, and bring its key and its contact up to date."""
        if self._directory.get("meta", {}).get("externalAccountRequired"):
            raise Refusal({"type": "externalAccountRequired"})
        if self._former_keys and not self._has_account(self._key) and any(map(self._has_account, self._former_keys)):
            self._change_key()
        contact = [f"mailto:{email}"] if (email := self._request.domain.email) else []
        account = self._log_in(self._key, {"termsOfServiceAgreed": True, "contact": contact})
        if account.status_code == 200 and (account.json().get("contact") or []) != contact:
            self._post(account.headers["Location"], {"contact": contact})

    def _log_in(self, key: JWK, fields: dict[str, Any]) -> requests.Response:
        self._net.key, self._net.account = key, None
        response = self._post(self._directory["newAccount"], fields)
        self._net.account = {"uri": response.headers["Location"]}
        return response

    def _has_account(self, key: JWK) -> bool:
        try:
            return self._log_in(key, {"onlyReturnExisting": True}).ok
        except Refusal as refusal:
            if refusal.is_busy:
                raise
            return False

    def _change_key(self) -> None:
        """The exposed key could otherwise get certificates with the account's past validations."""
        account = self._net.account["uri"]
        change = Payload({"account": account, "oldKey": self._net.key.public_key()}).json_dumps().encode()
        try:
            url = self._directory["keyChange"]
            self._post(url, jws.JWS.sign(change, key=self._key, alg=ES256, nonce=None, url=url).to_json())
        except (KeyError, Refusal) as error:  # some private CAs cannot do it
            if isinstance(error, Refusal) and error.failure.retry_after_s:
                raise
            self._post(account, {"status": "deactivated"})

    def _place(self) -> requests.Response:
        fields = {"identifiers": [{"type": "dns", "value": self._request.host}]}
        if replaced := self._certificate_id():
            try:
                return self._post(self._directory["newOrder"], {**fields, "replaces": replaced})
            except Refusal as refusal:  # an interrupted order has replaced it, or it is another account's
                if refusal.is_busy:
                    raise
        return self._post(self._directory["newOrder"], fields)

    def _authorize(self, url: str) -> None:
        authorization = self._post(url).json()
        if authorization["status"] == "pending":
            offer = next((one for one in authorization["challenges"] if one["type"] == "http-01"), None)
            if offer is None:
                raise Refusal({"type": "refused", "detail": "it offers no HTTP-01 challenge"})
            challenge: Any = challenges.HTTP01.from_json(offer)
            _await_leader(Challenge(challenge.encode("token"), challenge.validation(self._key)))
            if offer["status"] == "pending":  # or else an earlier leader has asked already
                self._ask_for_validation(offer["url"])
            authorization = self._poll(url, self._post(url))
        if authorization["status"] != "valid":
            problem: Any = next((one["error"] for one in authorization["challenges"] if one.get("error")), {})
            refusal = Refusal(problem)
            if refusal.is_busy or refusal.kind in VALIDATIONS:
                raise refusal
            raise Refusal(problem | {"type": "incorrectResponse"})

    def _ask_for_validation(self, url: str) -> None:
        try:
            self._post(url, {})
        except Refusal as refusal:
            if refusal.status != 409:  # it has begun, although Let's Encrypt still shows it as pending
                raise

    def _poll(self, url: str, response: requests.Response, *unfinished: str) -> Any:
        """The order or authorization, once the CA has finished its work on it."""
        end_s, pause_s = time.monotonic() + POLL_S, 0.25
        while (found := response.json())["status"] in ("pending", "processing", *unfinished):
            pause_s = _retry_after_s(response) or min(2 * pause_s, PAUSE_MAX_S)
            if time.monotonic() + pause_s > end_s:
                failure = {"type": "timeout", "detail": f"{self._request.host} is still {found['status']}"}
                raise Refusal(failure, retry_after_s=_retry_after_s(response))
            time.sleep(pause_s)
            response = self._post(url)
        return found

    def _post(self, url: str, fields: Any = None, retries: int = RETRIES) -> requests.Response:
        """Without fields, it only reads. A read is repeated, since a certificate that is issued but
        not fetched counts against the host's five in a week."""
        payload = None if fields is None else Payload(fields)
        try:
            response: requests.Response = self._net.post(url, payload, new_nonce_url=self._directory["newNonce"])
        except Refusal as refusal:
            pause_s = refusal.failure.retry_after_s or 1
            if retries and fields is None and refusal.failure.is_transient and pause_s <= PAUSE_MAX_S:
                time.sleep(pause_s)
            elif refusal.kind != "badNonce" or not retries:
                raise
            return self._post(url, fields, retries - 1)
        return response

    def _certificate_id(self) -> str:
        """Of the present certificate (RFC 9773, 4.1); "" if the CA has no use for it."""
        if not self._request.chain or "renewalInfo" not in self._directory:
            return ""
        leaf = x509.load_pem_x509_certificate(self._request.chain.encode())
        serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
        for extension in leaf.extensions:
            if isinstance(extension.value, x509.AuthorityKeyIdentifier) and extension.value.key_identifier:
                return ".".join(map(encode_b64jose, (extension.value.key_identifier, serial)))
        return ""


def account_key(stored_pem: str, directory: str) -> JWK:
    """No two accounts may share a key (RFC 8555, 11.1), so each CA's is derived from ours."""
    digest = hmac.digest(stored_pem.encode(), directory.encode(), "sha256")
    number = 1 + int.from_bytes(digest) // 2  # below the order of the curve
    return JWKEC(key=ec.derive_private_key(number, ec.SECP256R1()))


def _signing_request(key_pem: str, host: str) -> str:
    key: Any = serialization.load_pem_private_key(key_pem.encode(), None)
    names = x509.SubjectAlternativeName([x509.DNSName(host)])
    builder = x509.CertificateSigningRequestBuilder(x509.Name([])).add_extension(names, critical=False)
    return encode_b64jose(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER))


def _raise_refusal(response: requests.Response, **options: object) -> None:
    """The library's own errors lack the status and the headers."""
    if not response.ok:
        is_json = response.content and "json" in response.headers.get("Content-Type", "")
        problem = response.json() if is_json else {"detail": f"HTTP status {response.status_code}"}
        raise Refusal(problem, response.status_code, _retry_after_s(response))


def _retry_after_s(response: requests.Response) -> int:
    value = response.headers.get("Retry-After", "").strip()
    if date := parsedate_tz(value):
        return max(0, math.ceil(mktime_tz(date) - time.time()))
    return int(value[:12]) if value.isdecimal() else 0


def _root_cause(error: BaseException) -> str:
    while cause := error.__cause__ or error.__context__:
        error = cause
    return str(getattr(error, "verify_message", None) or getattr(error, "strerror", None) or error)


def _send(message: msgspec.Struct) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


def _await_leader(step: Registered | Challenge) -> None:
    _send(step)
    if not sys.stdin.buffer.readline():  # the node has died
        raise SystemExit(1)


def attempt(request: Request) -> Issued | Advice | Failure:
    try:
        return Session(request).order() if request.is_order else Session(request).advice()
    except Refusal as refusal:
        return refusal.failure
    except (errors.Error, JoseError, ValueError, LookupError, TypeError, AttributeError) as error:
        if isinstance(error.__context__, requests.ConnectionError):  # older releases of `acme` wrap it
            return Failure("unreachable", _root_cause(error))
        return Failure("protocol", f"{type(error).__name__}: {error}"[:500])
    except requests.RequestException as error:
        is_untrusted = isinstance(error, requests.exceptions.SSLError) and "CERTIFICATE_VERIFY_FAILED" in str(error)
        return Failure("untrusted" if is_untrusted else "unreachable", _root_cause(error))


if __name__ == "__main__":
    _send(attempt(msgspec.json.decode(sys.stdin.buffer.readline(), type=Request)))
