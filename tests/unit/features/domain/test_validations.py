"""What the ACME process makes of a CA's responses to a challenge."""

from unittest.mock import Mock

import pytest

from idunno.features.domain import main
from idunno.wire.certificates import make_key

OFFER = {"type": "http-01", "url": "challenge", "status": "pending", "token": "A" * 43}


def problem(kind):
    return {"type": f"urn:ietf:params:acme:error:{kind}"}


@pytest.fixture
def authorize(monkeypatch):
    """Takes the response to the request for a validation, and the error with which that ends."""
    monkeypatch.setattr(main, "_await_leader", Mock())

    def run(response, error=None):
        before = {"status": "pending", "challenges": [OFFER]}
        after = {"status": "invalid" if error else "valid", "challenges": [OFFER | {"error": error}]}
        session = main.Session.__new__(main.Session)  # its start would contact the CA
        session._key = main.account_key(make_key().decode(), "https://ca.test")
        session._post = Mock(side_effect=[Mock(json=lambda: before), response, Mock(json=lambda: after)])
        session._authorize("authorization")

    return run


@pytest.mark.parametrize(
    ("error", "kind", "is_transient"),
    [("serverInternal", "unavailable", True), ("dns", "dns", False), ("unauthorized", "incorrectResponse", False)],
)
def test_a_failed_validation_is_blamed_on_whoever_has_caused_it(authorize, error, kind, is_transient):
    with pytest.raises(main.Refusal) as raised:
        authorize(Mock(), problem(error))
    assert (raised.value.failure.kind, raised.value.failure.is_transient) == (kind, is_transient)


def test_a_validation_that_an_earlier_leader_has_begun_is_awaited(authorize):
    authorize(main.Refusal(problem("conflict"), 409))
    with pytest.raises(main.Refusal):
        authorize(main.Refusal(problem("malformed"), 400))
