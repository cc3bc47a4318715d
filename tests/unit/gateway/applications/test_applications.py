# Requests on their way through applications, with models that are functions and a clock that
# stands.
from __future__ import annotations

import io
import json
from collections import Counter

import msgspec
import numpy
import pytest

from idunno.base.errors import Exhausted, IdunnoError, InvalidArgument, ModelFailed, NotFound
from idunno.gateway.applications.core.runs import Applications
from idunno.gateway.applications.core.stage_rows import check_type, difference, differences, estimate_rows
from idunno.gateway.inference.core.cache import Cache
from idunno.gateway.inference.core.health import ModelHealth
from idunno.gateway.inference.core.request import Body, InferenceRequest, ModelRoute, Outputs, Stopping, Tensor
from idunno.models.signature import Signature, TensorSpec
from idunno.scheduler.api.applications import Application, Stage, Variant

MODELS = {
    "double": lambda row, version: [2 * value for value in row],
    "total": lambda row, version: sum(row) * version,
    "sign": lambda row, version: {"label": "plus" if sum(row) > 0 else "minus", "sure": 0.9},
    "first": lambda row, version: row[0],
    "length": lambda row, version: len(row),
}


class Gateway:
    """Implements Predictions. What is submitted waits until `work`."""

    def __init__(self, *stages, **more):
        self.routes = {name: ModelRoute(model=name, version=1, state="deployed") for name in MODELS}
        self.second("deployed")
        self.waiting, self.timers, self.asked = [], [], []
        health = ModelHealth(self, lambda: 0.0, print)
        self.applications = Applications(self, Cache(self, lambda: 0.0), health, lambda: 0.0, self.later)
        listed = [one if isinstance(one, Stage) else Stage([Variant(one)]) for one in stages]
        self.applications.change([Application("app", listed, **more)], [])
        self.plan = self.applications.plans["app"]

    def second(self, state, rollout=None):
        other = ModelRoute(model="total", version=2, state=state)
        self.routes["total"] = msgspec.structs.replace(self.routes["total"], others=(other,), rollout=rollout)

    def later(self, after_s, call):
        self.timers.append((after_s, call))
        return type("Timer", (), {"cancel": lambda _: None})()

    def submit(self, prediction):
        self.waiting.append(prediction)

    def cancel(self, prediction):
        prediction.finished = True

    def work(self):
        prediction = self.waiting.pop(0)
        if prediction.finished:
            return
        prediction.finished, version = True, prediction.version or 1
        self.asked.append((prediction.model, version))
        if prediction.model not in self.routes:
            prediction.failed(NotFound(f"there is no model {prediction.model}"))
            return
        body, values = prediction.content, []
        rows = list(map(json.loads, body.content.splitlines())) if body.kind == "jsonl" else json.loads(body.content)
        try:
            for row in rows:
                values.append(MODELS[prediction.model](row, version))
        except TypeError:
            why = "a row is no list"
            prediction.failed(InvalidArgument.of_row(len(values), why) if len(rows) > 1 else InvalidArgument(why))
        else:
            prediction.done(Outputs(version, tuple(map(msgspec.json.encode, values))))

    def begin(self, rows):
        body = rows if isinstance(rows, Body) else Body(json.dumps(rows).encode())
        client = Client("app", body, client=1, deadline=30.0)
        client.run = self.applications.submit(client, self.plan)
        return client

    def ask(self, rows):
        client = self.begin(rows)
        while self.waiting:
            self.work()
        if isinstance(client.outcome, IdunnoError):
            raise client.outcome
        return client.outputs


class Client(InferenceRequest):
    outcome = None

    def done(self, answer):
        assert self.outcome is None
        self.outcome, self.outputs = answer, list(map(json.loads, answer.values))

    def failed(self, error):
        assert self.outcome is None
        self.outcome = error


def test_a_response_feeds_the_next_stage_or_is_joined_with_others() -> None:
    assert Gateway("double", "double", "total").ask([[1, 2], [3, 4]]) == [12, 28]
    both = Stage([Variant("total", 2), Variant("first")], "join")
    assert Gateway("double", both).ask([[1, 2], [3, 4]]) == [{"total@2": 12, "first": 2}, {"total@2": 28, "first": 6}]


def test_a_response_chooses_the_model_for_its_row() -> None:
    chooser = Stage([Variant("sign")], output="label")
    gateway = Gateway(chooser, Stage([Variant("total", when="plus"), Variant("first")], "choose"))
    assert gateway.ask([[1, 2], [-3, -4], [5, 6]]) == [3, -3, 11]
    with pytest.raises(ModelFailed, match=r"stage 2 of application app: .* minus "):
        Gateway(chooser, Stage([Variant("total", when="plus")], "choose")).ask([[-1]])


def test_lines_of_json_part_ways_too_and_an_error_names_the_row_of_the_request() -> None:
    gateway = Gateway("length", Stage([Variant("first", when="1"), Variant("total")], "choose"))
    assert gateway.ask(Body(b"[7]\n[1, 2]\n", "jsonl")) == [7, 3]
    with pytest.raises(InvalidArgument, match=r"stage 2 \(total\) of application app: row 2: a row is no list"):
        gateway.ask([[7], [1, 2], "ab"])


def test_single_numbers_go_on_as_one_row_each() -> None:
    gateway = Gateway("total", "double")
    gateway.begin([[1, 2], [3, 4]])
    gateway.work()
    assert gateway.waiting[0].content == Body(b"3\n7", "jsonl")


def test_arrays_and_lines_have_their_type_and_get_a_default_for_each_row() -> None:
    def array(*shape):
        numpy.save(file := io.BytesIO(), numpy.zeros(shape))
        return Body(file.getvalue(), "npy")

    bodies = array(3, 2), array(3), Body(b"1\n2\n", "jsonl"), Body(b"[1, 2]")
    assert list(map(estimate_rows, bodies)) == [3, 1, 2, 1]
    assert check_type(array(3, 2), "floats") == array(3, 2)
    with pytest.raises(InvalidArgument, match="it takes integers"):
        check_type(array(3, 2), "integers")
    assert check_type(Body(b'"meow"'), "strings").kind == "json"


def test_a_number_chooses_however_it_is_written_and_an_object_never_goes_to_else() -> None:
    chosen = Stage([Variant("total", when="1"), Variant("total", 2, when="2.0"), Variant("first")], "choose")
    assert Gateway("first", chosen).ask([[1.0, 5], [2, 5], [3, 5]]) == [6, 14, 3]
    with pytest.raises(ModelFailed, match="MODEL/label"):
        Gateway("sign", chosen).ask([[1]])


def test_a_shadow_is_compared_in_the_part_that_goes_on() -> None:
    one, other = Outputs(1, (b'{"label":1,"p":0.5}',)), Outputs(2, (b'{"label":1,"scores":[1]}',))
    assert [differences(one, other, part) for part in ("label", "p", "")] == [[""], ["different"], ["different"]]


def test_a_stage_that_fails_says_which_and_why_and_no_default_hides_it() -> None:
    with pytest.raises(ModelFailed, match=r"stage 2 \(double\) of application app: a row is no list"):
        Gateway("total", "double", default=0).ask([[1]])
    with pytest.raises(InvalidArgument, match=r"stage 1 \(total\) of application app: a row is no list"):
        Gateway("total", default=0).ask([1])
    with pytest.raises(ModelFailed, match="no part 'lable': it has label, sure"):
        Gateway(Stage([Variant("sign")], output="lable")).ask([[1]])
    with pytest.raises(InvalidArgument, match="it takes integers"):
        Gateway("total", input_type="integers").ask([[1.5]])


def test_weights_are_kept_by_counting() -> None:
    gateway = Gateway(Stage([Variant("total", 1, 89), Variant("total", 2, 10), Variant("first", 0, 1)]))
    for _ in range(1_000):
        gateway.ask([[1]])
    assert Counter(gateway.asked) == {("total", 1): 890, ("total", 2): 100, ("first", 1): 10}
    assert Counter(gateway.asked[:10])["total", 2] == 1


def test_a_variant_that_is_not_ready_is_skipped_and_that_is_counted() -> None:
    gateway = Gateway(Stage([Variant("total", 1), Variant("total", 2)]))
    gateway.second("undeployed")
    assert [gateway.ask([[1]]) for _ in range(4)] == [[1]] * 4
    assert [(one.answered, one.skipped) for one in gateway.plan.stats.variants] == [(4, 0), (0, 2)]


def test_a_shadow_is_asked_after_the_response_and_only_while_few_are_in_flight(monkeypatch) -> None:
    monkeypatch.setattr("idunno.gateway.applications.core.shadows.SHADOWS_MAX", 1)
    gateway = Gateway(Stage([Variant("total"), Variant("total", 2, shadow=True)]))
    clients = [gateway.begin([[1], [0]]), gateway.begin([[1]])]
    gateway.work()
    gateway.work()
    assert ([client.outputs for client in clients], gateway.asked) == ([[1, 0], [1]], [("total", 1)] * 2)
    gateway.work()
    shadow = gateway.plan.stats.variants[1]
    assert (shadow.compared, shadow.different, shadow.skipped, gateway.applications.shadow_bytes) == (2, 1, 1, 0)


@pytest.mark.parametrize("declared", ["", "/predict"])
def test_a_version_with_a_network_is_a_shadow_only_through_its_declared_route(declared) -> None:
    gateway = Gateway(Stage([Variant("total"), Variant("first", shadow=True)]))
    signature = Signature("web", (TensorSpec("x", "json", (None,), 0),), (), route=declared)
    gateway.routes["first"] = msgspec.structs.replace(gateway.routes["first"], has_network=True, signature=signature)
    gateway.begin([[1]])
    gateway.work()
    assert gateway.plan.stats.variants[1].skipped == (not declared)
    assert bool(gateway.applications.shadow_bytes) == bool(declared)


def test_a_canary_answers_its_share_also_within_an_application_and_is_compared() -> None:
    gateway = Gateway("double", "total")
    gateway.second("deployed", rollout=(2, 10))
    assert Counter(gateway.ask([[1]])[0] for _ in range(100)) == {2: 90, 4: 10}
    serving, canary = gateway.applications.rollout("total").stats.variants
    assert (serving.answered, canary.answered, canary.compared, canary.different) == (90, 10, 10, 10)


def test_the_default_leaves_before_the_bound_and_when_a_model_is_away() -> None:
    gateway = Gateway("double", "total", latency_ms=20, default=-1)
    client = gateway.begin([[1], [2]])
    gateway.work()
    ((after_s, late),) = gateway.timers
    late()
    assert (after_s, client.outputs, gateway.waiting[0].finished) == (pytest.approx(0.017), [-1, -1], True)
    assert client.outcome.default == "stage 2 (total) of application app: no answer came within the bound of 20 ms"
    del gateway.routes["double"]
    assert gateway.ask([[1], [2], [3]]) == [-1] * 3
    assert gateway.plan.stats.defaults == 2


def test_no_default_hides_that_the_gateway_stops() -> None:
    gateway = Gateway("total", default=-1)
    client = gateway.begin([[1]])
    gateway.waiting[0].failed(Stopping("use another node"))
    assert client.outcome.code == "unavailable"


def test_a_late_answer_fills_the_cache_and_a_default_does_not() -> None:
    gateway = Gateway("total", latency_ms=20, default=-1, cache_s=60)
    client = gateway.begin([[1, 2]])
    gateway.timers[0][1]()
    gateway.work()
    assert (client.outputs, gateway.ask([[1, 2]]), len(gateway.asked), gateway.plan.late_requests) == ([-1], [3], 1, 0)


def test_a_client_that_leaves_takes_its_batch_with_it() -> None:
    gateway = Gateway("double", "total")
    client = gateway.begin([[1]])
    client.run.cancel()
    gateway.work()
    assert (client.outcome, gateway.asked) == (None, [])


@pytest.mark.parametrize(
    ("other", "found"),
    [
        (b'{"p":[0.25,0.75001],"label":1}', ""),
        (b'{"label":1,"p":[0.3,0.7]}', "deviating"),
        (b'{"label":0,"p":[0.25,0.75]}', "different"),
        (b'{"label":1,"p":[0.25]}', "different"),
    ],
)
def test_other_floats_are_told_from_another_label(other: bytes, found: str) -> None:
    assert difference(b'{"label":1,"p":[0.25,0.75]}', other) == found


def test_tensors_are_compared_row_by_row() -> None:
    one, other = (Outputs(1, (), (Tensor("y", "uint8", (2, 2), data),)) for data in (b"\1\2\3\4", b"\1\2\3\5"))
    assert differences(one, other) == ["", "different"]


# -- the pairs of a rollout with a rule ------------------------------------------------------------


def ruled(percent, *, has_rule=True):
    gateway = Gateway("total")
    gateway.second("deployed", (2, percent))
    gateway.routes["total"] = msgspec.structs.replace(gateway.routes["total"], has_rule=has_rule)
    return gateway


def serve(gateway, count, error_of):
    """Whether each version answered, in each pair, and how often the models were called."""
    calls = 0
    for number in range(count):
        client = gateway.begin([[number]])
        while gateway.waiting:
            request, calls = gateway.waiting.pop(0), calls + 1
            error = error_of(number, request.version or 1)
            if error == "leaves":
                client.run.cancel()
                continue
            request.finished, request.trip = True, object()
            request.failed(error) if error else request.done(Outputs(request.version or 1, (b"1",)))
    pairs = gateway.applications.rollout("total").pairs
    return pairs and Counter((new is not None, old is not None) for new, old in pairs.take().pairs), calls


def test_a_canary_with_a_rule_gets_its_share_of_each_kind_of_request():
    gateway = ruled(10)
    shops = Counter(number % 10 for number in range(1_000) if gateway.ask([[1]]) == [2])
    assert (shops.total(), len(shops)) == (100, 10)


def test_a_bad_request_fails_on_both_versions():
    def every_second(number, version):
        return InvalidArgument("no") if number % 2 else None

    assert serve(ruled(50), 20, every_second)[0].keys() == {(False, False), (True, True)}
    assert serve(ruled(0), 20, every_second)[0] == {(False, False): 10, (True, True): 10}
    assert serve(ruled(50, has_rule=False), 20, every_second) == (None, 20)


def test_a_good_request_that_the_canary_rejects_or_fails_counts_against_it():
    for error in (InvalidArgument("no column age"), ModelFailed("KeyError")):
        for percent, count in ((50, 10), (0, 20)):
            assert serve(ruled(percent), 20, lambda _, version, error=error: version == 2 and error)[0] == {
                (False, True): count
            }


def test_a_client_that_gives_up_and_an_overload_count_without_a_replay():
    for mishap in ("leaves", Exhausted("full")):
        assert serve(ruled(50), 20, lambda _, version, one=mishap: version == 2 and one) == ({(False, True): 10}, 20)
        assert serve(ruled(50), 20, lambda _, version, one=mishap: one)[0] == {(False, False): 10}


def test_the_stable_version_answers_what_waited_for_a_canary_that_is_rolled_back():
    gateway = ruled(50)
    clients = [gateway.begin([[3]]) for _ in range(2)]
    gateway.routes["total"] = ModelRoute(model="total", version=1, state="deployed")
    (request,) = [one for one in gateway.waiting if one.version == 2]
    gateway.waiting.remove(request)
    request.finished = True
    request.failed(NotFound("version 2 of model total does not serve"))
    while gateway.waiting:
        gateway.work()
    assert [client.outputs for client in clients] == [[3], [3]]
