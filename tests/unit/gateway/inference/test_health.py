"""A gateway lists the models that fail, and never one whose callers send bad requests."""

import random

import pytest
from msgspec.structs import replace

from idunno.base.causes.cause import Why
from idunno.base.errors import DeadlineExceeded, Exhausted, InvalidArgument, ModelFailed, NotReady
from idunno.gateway.inference.core import health
from idunno.gateway.inference.core.request import Body, Load, ModelRoute, Outputs, RoundTrip
from idunno.gateway.inference.core.web_calls import AppLost
from idunno.gateway.inference.service import ClientRequest, InferenceService
from idunno.scheduler.api.applications import Application, Stage, Variant
from tests.support.fake_gateway import World

GOOD, BAD = b"[1]", b"[-1]"
CRASH, HANG = "crash", "hang"
BAD_ROW_ERRORS = [
    ModelFailed("ValueError: negative"),
    InvalidArgument("a column is missing"),
    Exhausted("too many rows wait"),
]


class Request(ClientRequest):
    def respond(self, outputs):
        pass

    refuse = respond


class Gateway:
    """The service over one model, which rejects BAD, and fails on all rows while `fault` is set."""

    is_caught_up = True

    def __init__(self, rejection=BAD_ROW_ERRORS[0], **route):
        self.routes = {"m": ModelRoute(model="m", version=1, state="deployed", owner="ann", **route)}
        self.now, self.fault, self.rejection = 0.0, None, rejection
        self.waiting, self.probes, self.forgiven, self.batches = [], [], [], 0
        self.service = InferenceService(self, lambda: self.now)
        self.service.applications.change([Application("app", [Stage([Variant("m")])])], [])

    def submit(self, request):
        self.waiting.append(request)
        if request.is_probe:
            self.probes.append(request.content.content)

    def cancel(self, request):
        self.waiting.remove(request)

    def load(self, model):
        return Load(self.batches, 0)

    def forget_poison(self, model):
        self.forgiven.append(model)

    def send(self, row=GOOD, name="m", caller="bob", max_age_s=0):
        request = Request(self.service, self.service.resolve(name), Body(row), 1, caller, self.now, "")
        self.service.submit(request, max_age_s)
        self.work()
        return request

    def work(self):
        for request in list(self.waiting):
            error = self.fault or (self.rejection if request.content.content == BAD else None)
            if error == HANG and self.now < request.deadline:
                continue
            self.waiting.remove(request)
            self.batches += error != HANG
            request.finished, request.trip, request.failed_attempts = True, RoundTrip(self.now), 2 * (error == CRASH)
            if error is None:
                request.done(Outputs(request.version or self.routes["m"].version, (b"1",)))
            else:
                request.failed({CRASH: ModelFailed("it died"), HANG: DeadlineExceeded("late")}.get(error, error))

    def watch(self, seconds, traffic=lambda: None):
        """Whether the model is listed, at each check."""
        listed = []
        for _ in range(seconds // 3):
            traffic()
            self.now += 3
            listed.append(bool(self.service.health.check()))
            self.work()
        return listed

    def stats(self, name="m"):
        return self.service.resolve(name).stats


@pytest.mark.parametrize("name", ["m", "app"])
@pytest.mark.parametrize("fault", [ModelFailed("ValueError: gone"), CRASH, NotReady("no process"), HANG])
def test_one_failure_lists_a_dead_model_until_it_works_again_without_traffic(fault, name):
    gateway = Gateway()
    gateway.send(name=name)
    gateway.fault = fault
    request = gateway.send(name=name)
    while not request.finished:
        gateway.watch(3)
    assert gateway.watch(21)[-1]
    assert all(gateway.watch(3_600))
    assert len(gateway.probes) < 150
    gateway.fault = None
    assert not gateway.watch(39)[-1]
    assert gateway.forgiven == ["m"]


@pytest.mark.parametrize("has_served", [True, False])
@pytest.mark.parametrize("share", [0.2, 0.9, 1.0])
@pytest.mark.parametrize("rejection", BAD_ROW_ERRORS)
@pytest.mark.sampled
def test_bad_requests_are_counted_but_are_no_faults(rejection, share, has_served):
    gateway, rng = Gateway(rejection), random.Random(1)
    if has_served:
        gateway.send()
    assert not any(gateway.watch(90, lambda: [gateway.send(BAD if rng.random() < share else GOOD) for _ in range(30)]))
    assert (gateway.stats().answered + gateway.stats().failed, gateway.stats().faults) == (900 + has_served, 0)
    assert set(gateway.probes) <= {GOOD}


def test_a_model_that_sleeps_gets_no_probe_and_is_judged_by_its_faults():
    gateway = Gateway(wake_s=200)
    gateway.send()
    gateway.fault = CRASH
    assert gateway.watch(30, gateway.send)[-1]
    gateway.watch(900)
    assert gateway.probes == []


def test_refusals_of_the_circuit_breaker_are_faults_of_a_dead_model():
    gateway = Gateway()
    gateway.fault = CRASH
    for _ in range(70):
        gateway.send()
    assert (gateway.stats().failures, gateway.stats().faults) == ({"model-failed": 10, "not-ready": 60}, 70)
    assert gateway.watch(3) == [True]


def test_a_few_rows_that_crash_a_working_model_are_faults_but_no_problem():
    gateway = Gateway(CRASH)
    for row in (GOOD, BAD, BAD, BAD, BAD):
        gateway.send(row)
    assert not any(gateway.watch(60))
    assert gateway.stats().faults == 4


def test_a_model_with_network_access_is_listed_without_a_probe():
    gateway = Gateway(has_network=True)
    gateway.send()
    gateway.fault = ModelFailed("it is down").because(Why.ENVIRONMENT)
    assert gateway.watch(60, gateway.send)[2:] == [True] * 18
    gateway.fault = None
    assert gateway.watch(3, gateway.send) == [False]
    assert not gateway.probes


def test_a_model_that_has_never_answered_is_listed_once_several_callers_fail():
    gateway = Gateway()
    gateway.fault = ModelFailed("KeyError: 'x'")
    for caller in "aaaaabbbbc":
        assert gateway.watch(3) == [False]
        gateway.send(caller=caller)
    listed = gateway.watch(int(health.QUIET_S))
    assert (listed[0], listed[-1]) == (True, False)


@pytest.mark.parametrize("has_served", [True, False])
def test_a_hang_is_listed_although_all_clients_give_up_at_once(has_served):
    gateway = Gateway()
    if has_served:
        gateway.send()
    gateway.fault = HANG
    assert gateway.watch(24, lambda: gateway.send().cancel())[-1]


def test_cached_responses_do_not_hide_a_dead_model():
    gateway = Gateway()
    gateway.send(max_age_s=999)
    gateway.fault = CRASH
    assert gateway.watch(9, lambda: [gateway.send(row, max_age_s=999) for row in (b"[2]", GOOD, GOOD)])[-1]


@pytest.mark.parametrize("change", [{"version": 2}, {"is_unloaded": True}])
def test_a_version_that_serves_no_longer_is_not_listed(change):
    gateway = Gateway()
    gateway.fault = CRASH
    assert gateway.watch(9, gateway.send)[-1]
    gateway.routes["m"] = replace(gateway.routes["m"], **change)
    assert gateway.watch(3) == [False]


@pytest.mark.parametrize("change", [{"owner": "eve"}, {"has_network": True}])
def test_a_row_is_not_sent_to_another_owner_or_to_the_network(change):
    gateway = Gateway()
    gateway.send()
    gateway.routes["m"] = replace(gateway.routes["m"], version=2, **change)
    gateway.watch(30, lambda: gateway.send(BAD))
    assert not gateway.probes


@pytest.mark.parametrize(("requests", "is_listed"), [(1, False), (5, True)])
def test_a_version_that_rejects_the_last_ones_requests_is_listed_only_while_clients_send_them(requests, is_listed):
    gateway = Gateway()
    gateway.send()
    gateway.routes["m"], gateway.fault = replace(gateway.routes["m"], version=2), ModelFailed("KeyError: 'new'")
    for _ in range(requests):
        gateway.send()
    listed = gateway.watch(int(health.QUIET_S))
    assert (any(listed), listed[-1]) == (is_listed, False)


def test_the_oldest_samples_make_room(monkeypatch):
    monkeypatch.setattr(health, "SAMPLES_BYTES_MAX", 2 * len(GOOD))
    gateway = Gateway()
    gateway.routes |= {name: replace(gateway.routes["m"], model=name) for name in "ab"}
    requests = [gateway.send(name=name) for name in "mab"]
    assert list(map(gateway.service.health.can_probe, requests)) == [False, True, True]


def test_requests_that_reach_no_model_are_counted():
    world = World()
    assert world.ask("POST", "/models/digits", b"x", content_type="multipart/form-data; boundary=b")[0] == 400
    assert world.ask("POST", "/v2/models/digits/infer", b"{")[0] == 400
    assert world.ask("POST", "/models/unknown", b"[1]")[0] == 404
    assert (world.models.endpoint("digits").stats.failed, world.site.errors) == (2, {400: 2, 404: 1})


@pytest.mark.parametrize("goes_on", [True, False])
def test_a_breaker_that_stays_open_is_a_problem_until_a_request_succeeds(goes_on):
    gateway = Gateway()
    gateway.fault = BAD_ROW_ERRORS[0]
    for _ in range(40):
        gateway.send()
    assert gateway.service.failing() == []
    gateway.watch(39, gateway.send if goes_on else lambda: None)
    assert gateway.service.failing() == [health.FailingVersion("m", 1, health.LOCKED, is_urgent=goes_on)]
    gateway.fault = None
    gateway.watch(18, gateway.send)
    assert gateway.service.failing() == []


@pytest.mark.parametrize(("name", "is_web"), [("m", False), ("m", True), ("app", False)])
@pytest.mark.parametrize("is_stopped", [False, True])
def test_the_refusals_of_a_stopped_model_are_no_faults(is_stopped, name, is_web, monkeypatch):
    monkeypatch.setattr(Request, "has_routes", is_web)
    gateway = Gateway()
    gateway.routes["m"] = replace(gateway.routes["m"], state="undeployed", fits_nowhere=True, is_stopped=is_stopped)
    gateway.fault = NotReady("it does not serve")
    gateway.send(name=name)
    assert gateway.stats(name).faults == (0 if is_stopped else 1)


def test_the_loss_of_a_volumes_holder_does_not_open_the_breaker():
    gateway = Gateway(has_volume=True)
    gateway.fault = AppLost("its node has stopped")
    for _ in range(20):
        gateway.send()
    assert gateway.batches == 20
