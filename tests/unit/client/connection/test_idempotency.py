# Which requests a client may send again when an answer was lost: each method says it.
from __future__ import annotations

import pytest

from tests.unit.rpcs import public_methods

REPEATED = {
    "job": {"job.submit", "job.submit-request"},
    "put": {"block.write", "file.abort", "file.commit", "file.put-small"},
    "request": {
        "cluster.set-clock",
        "cluster.upgrade",
        "coordinator.propose",
        "file.delete",
        "file.empty-trash",
        "file.restore",
        "file.retain",
        "job.cancel",
        "job.forget",
        "model.batch-size",
        "model.deploy",
        "model.rollback",
        "model.undeploy",
        "node.leave",
        "node.pause",
        "node.remove",
        "node.resume",
        "token.new",
        "token.revoke",
        "users.revoke",
    },
}


@pytest.mark.slow
def test_what_changes_something_is_repeated_by_its_id() -> None:
    changing = {method.name: method for method in public_methods() if method.changes}
    for field, names in REPEATED.items():
        for name in names:
            assert changing[name].known_by == field
            assert field in changing[name].request.__struct_fields__


def test_a_method_whose_request_has_an_id_says_so() -> None:
    """A new method that forgets it would fail at the first lost answer."""
    for method in public_methods():
        if method.changes and {"request", "put", "job"} & set(method.request.__struct_fields__):
            assert method.known_by, f"{method.name}: say `known_by`"
