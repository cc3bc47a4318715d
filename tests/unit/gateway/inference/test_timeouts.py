# What a model's own timeout means for requests.
from __future__ import annotations

from idunno.gateway.inference.core.request import DEADLINE_MAX_S, DEADLINE_S, ModelRoute, deadline_s
from idunno.models.signature import Signature


def route(timeout_s: float, *others: ModelRoute) -> ModelRoute:
    signature = Signature("python", (), (), timeout_s=timeout_s)
    return ModelRoute(model="m", version=1, state="deployed", signature=signature, others=others)


def test_a_request_has_time_for_each_call_that_its_models_allow() -> None:
    assert deadline_s([route(0), None]) == DEADLINE_S
    assert deadline_s([route(100), route(0, route(50))]) == DEADLINE_S + 150
    assert deadline_s([route(3600)] * 2) == DEADLINE_MAX_S


def test_a_request_has_time_for_the_wakes_of_its_links_but_not_for_its_own() -> None:
    caller = ModelRoute(model="m", version=1, state="deployed", wake_s=100, links_wake_s=200)
    assert deadline_s([caller]) == DEADLINE_S + 200
