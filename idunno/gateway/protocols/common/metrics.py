# A gateway's metrics in the Prometheus text format 0.0.4.
#
# Rule 1: a label has few values: a deployed model, an error code. A request for something that does
#         not exist creates no new one.
# Rule 2: Triton's names are exported beside ours, so that its dashboards work. Its times are in
#         microseconds. They break Prometheus' naming rules, so `?triton=false` leaves them out.
# Rule 3: the number of series has a bound, however many models there are.
from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.features.dashboard.api import METRICS_MODELS_MAX, Metric
from idunno.gateway.access.core.keys import KeyState
from idunno.gateway.http.request import Request
from idunno.gateway.inference.core.stats import BOUNDS_S, Counts
from idunno.gateway.inference.parameters import of_query
from idunno.wire.http_keys import UNLIMITED, Rights

KIND: Final = b"text/plain; version=0.0.4; charset=utf-8"
SHOWN_BOUNDS_S: Final = (0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 30.0)
"""Each is a series for each model."""
NEUTRAL_LABELS: Final = frozenset(("state", "level", "key", "user"))
"""A key for some models sees no series with other labels: a schedule may have a model's name."""
FIRST_TOKEN_BOUNDS_S: Final = (0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0)


class _Family:
    """The lines of one name."""

    def __init__(self, name: str, kind: str, help_: str) -> None:
        self._name = name
        self.lines = [f"# HELP {name} {help_}", f"# TYPE {name} {kind}"]

    def add(self, value: float, labels: Mapping[str, str], suffix: str = "") -> None:
        inside = ",".join(f'{name}="{_escaped(text)}"' for name, text in labels.items())
        self.lines.append(f"{self._name}{suffix}{inside and f'{{{inside}}}'} {value}")

    def add_histogram(
        self, counts: list[int], total_s: float, labels: Mapping[str, str], bounds: tuple[float, ...] = SHOWN_BOUNDS_S
    ) -> None:
        """`counts`: by BOUNDS_S."""
        for bound, number in zip(BOUNDS_S, accumulate(counts), strict=False):
            if bound in bounds:
                self.add(number, {**labels, "le": str(bound)}, "_bucket")
        self.add(sum(counts), {**labels, "le": "+Inf"}, "_bucket")
        self.add(total_s, labels, "_sum")
        self.add(sum(counts), labels, "_count")


def single(name: str, kind: str, help_: str, value: float) -> Metric:
    """A metric without labels."""
    return Metric(name, kind, help_, [({}, value)])


def respond(request: Request, models: Iterable[Counts], of_node: Iterable[Metric] = ()) -> None:
    """Raises InvalidArgument."""
    triton = of_query(request.target).get("triton", "true")
    if triton not in ("true", "false"):
        raise InvalidArgument("triton must be true or false")
    request.respond(render(models, of_node, rights=request.rights, with_triton=triton == "true"), kind=KIND)


def render(
    models: Iterable[Counts], of_node: Iterable[Metric] = (), *, rights: Rights = UNLIMITED, with_triton: bool = True
) -> bytes:
    requests = _Family("idunno_requests_total", "counter", "Requests by outcome: ok, or the error code.")
    faults = _Family("idunno_request_faults_total", "counter", "Failed requests that are not their callers' fault.")
    seconds = _Family(
        "idunno_request_seconds", "histogram", "Latency of successful requests, from the last byte received."
    )
    rows = _Family("idunno_rows_total", "counter", "Rows predicted.")
    batches = _Family("idunno_batches_total", "counter", "Batches sent to the model's processes.")
    waiting = _Family("idunno_queue_requests", "gauge", "Requests that wait for a process of the model.")
    prompt = _Family("idunno_prompt_tokens_total", "counter", "Input tokens of successful requests.")
    completion = _Family("idunno_completion_tokens_total", "counter", "Tokens generated for successful requests.")
    first_token = _Family("idunno_first_token_seconds", "histogram", "Time to the first token of a streamed response.")
    success = _Family("nv_inference_request_success", "counter", "Requests that succeeded.")
    failure = _Family("nv_inference_request_failure", "counter", "Requests that failed.")
    count = _Family("nv_inference_count", "counter", "Rows predicted.")
    executions = _Family("nv_inference_exec_count", "counter", "Batches sent to the model's processes.")
    pending = _Family("nv_inference_pending_request_count", "gauge", "Requests that wait.")
    duration = _Family("nv_inference_request_duration_us", "counter", "Total time of successful requests.")
    queued = _Family("nv_inference_queue_duration_us", "counter", "Total queue time of successful requests.")
    models = (counts for counts in models if rights.covers(counts.model))
    busiest = sorted(models, key=lambda one: -one.stats.answered - one.stats.failed)
    left_out = _Family(
        "idunno_models_left_out", "gauge", "Models that have no series here, because there are too many."
    )
    left_out.add(max(0, len(busiest) - METRICS_MODELS_MAX), {})
    for counts in busiest[:METRICS_MODELS_MAX]:
        stats = counts.stats
        ours, tritons = {"model": counts.model}, {"model": counts.model, "version": str(counts.version)}
        requests.add(stats.answered, {**ours, "code": "ok"})
        for code, failed in sorted(stats.failures.items()):
            requests.add(failed, {**ours, "code": code})
        seconds.add_histogram(stats.classes, stats.answered_s, ours)
        if stats.prompt_tokens or stats.completion_tokens:
            prompt.add(stats.prompt_tokens, ours)
            completion.add(stats.completion_tokens, ours)
        if stats.first_token_classes:
            first_token.add_histogram(stats.first_token_classes, stats.first_token_s, ours, FIRST_TOKEN_BOUNDS_S)
        for family, labels, value in (
            (faults, ours, stats.faults),
            (rows, ours, stats.rows),
            (batches, ours, counts.batches),
            (waiting, ours, counts.waiting),
            (success, tritons, stats.answered),
            (failure, tritons, stats.failed),
            (count, tritons, stats.rows),
            (executions, tritons, counts.batches),
            (pending, tritons, counts.waiting),
            (duration, tritons, round(stats.answered_s * 1e6)),
            (queued, tritons, round(stats.waited_s * 1e6)),
        ):
            family.add(value, labels)
    families = (
        *(requests, faults, seconds, rows, batches, waiting, prompt, completion, first_token),
        *((success, failure, count, executions, pending, duration, queued) if with_triton else ()),
        left_out,
        *(_family(metric, rights) for metric in of_node),
    )
    return "".join(f"{line}\n" for family in families for line in family.lines).encode()


def of_keys(keys: Iterable[KeyState], rights: Rights) -> Iterator[Metric]:
    """Of the keys that were used here. A limited key sees those that reach only its models."""
    used = [
        state
        for state in keys
        if state.requests and (rights.covers_all or (state.key.models and all(map(rights.covers, state.key.models))))
    ]
    for name, help_ in (
        ("requests", "Requests with this key, also refused ones."),
        ("prompt_tokens", "Input tokens of this key's successful requests."),
        ("completion_tokens", "Tokens generated for this key's successful requests."),
    ):
        samples = [({"key": state.key.id, "user": state.key.user}, getattr(state, name)) for state in used]
        if samples := [sample for sample in samples if sample[1]]:
            yield Metric(f"idunno_key_{name}_total", "counter", help_, samples)


def _is_visible(labels: Mapping[str, str], rights: Rights) -> bool:
    if "model" in labels:
        return rights.covers(labels["model"])
    return rights.covers_all or labels.keys() <= NEUTRAL_LABELS


def _family(metric: Metric, rights: Rights) -> _Family:
    family = _Family(metric.name, metric.kind, metric.help)
    for labels, value in metric.samples:
        if _is_visible(labels, rights):
            family.add(value, labels)
    return family


def _escaped(text: str) -> str:
    return text.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")
