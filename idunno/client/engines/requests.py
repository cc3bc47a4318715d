# What a predictor settles once on the driver, and its requests.
#
# Rule 1: every request names the version, so one result never mixes two of them.
# Rule 2: a prediction changes nothing, so it is repeated after any error that may pass.
from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from idunno.base.errors import Conflict, Exhausted, IdunnoError, InvalidArgument, NotFound, NotReady
from idunno.client.connection.base import REQUEST_S, Deadline
from idunno.client.serving.failures import check_deployed
from idunno.client.serving.predictions import Prediction, Predictions, first_model
from idunno.client.serving.signatures import stored_signature
from idunno.features.config.client import config_of
from idunno.models import options, parameters
from idunno.models.batching import IF_INDEPENDENT
from idunno.models.options import Options
from idunno.models.results import CODES, ESTIMATORS, OUTPUT
from idunno.models.signature import JSON, TEXT, Signature, call_timeout_s, row_size
from idunno.scheduler.api.calls import GET_MODEL, GetModel, PredictFile
from idunno.wire.attempts import Attempts, may_pass

RETRY_S: Final = 300.0
"""Long enough for a dead node to be detected, and for another one to load the model."""
TENSOR_VALUES_MAX: Final = 4_096
"""For a row. Only a response in JSON is refused as too large, so that fewer rows are sent."""


class Plan(msgspec.Struct, frozen=True):
    """The version and the options with which a predictor scores every partition."""

    model: str
    version: int
    signature: Signature
    chosen: Options
    error_column: bool
    per_partition: bool
    retry_s: float

    @property
    def sent(self) -> Options:
        """The options of a request. The executor itself keeps and drops columns."""
        return Options(self.chosen.params, self.chosen.column)

    @property
    def adds_contributions(self) -> bool:
        return not parameters.declares_contributions(self.signature) and parameters.wants_contributions(
            self.chosen.params
        )

    @property
    def wants_tensors(self) -> bool:
        """Whether the outputs as tensors mean what their JSON does. Tensors have no top labels, and
        always have the signature's names, whichever keys code returns."""
        signature, specs = self.signature, self.signature.outputs
        sizes = [row_size(spec) if spec.type in (*CODES, TEXT) else None for spec in specs]
        if signature.top_k or signature.stepwise or None in sizes or sum(filter(None, sizes)) > TENSOR_VALUES_MAX:
            return False
        if self.adds_contributions:
            return False
        if len(specs) == 1:
            return signature.kind == "onnx" or specs[0].name == OUTPUT
        return signature.kind in ("onnx", "sparkml", *ESTIMATORS)

    def check_may_partition(self) -> None:
        """Raises InvalidArgument."""
        if not self.per_partition and (why := _why_whole(self.signature)):
            raise InvalidArgument(
                f"the outputs of {self.model} would depend on how the data is partitioned: use `infer`, which gives it "
                f"all rows together, or per_partition=True if each partition is a unit of its own; {why}"
            )

    def check_params(self) -> None:
        """Raises InvalidArgument."""
        if self.chosen.params and self.signature.typed:
            parameters.for_model(self.signature, self.chosen.params)


def checked_options(
    keep: str | Sequence[str],
    keep_all: bool,
    drop: str | Sequence[str],
    column: str,
    params: Mapping[str, Any] | None,
    on_error: str,
    per_partition: bool,
) -> Options:
    """Equal options have equal pickles. Raises InvalidArgument."""
    if on_error not in ("raise", "column"):
        raise InvalidArgument(f'on_error is "raise" or "column", not {on_error!r}')
    if per_partition and on_error == "column":
        raise InvalidArgument('a partition that is one request fails as a whole: omit on_error="column"')
    kept = options.columns(keep)
    if kept and keep_all:
        raise InvalidArgument("give either the columns to keep, or keep all")
    return options.decode(
        options.encode(Options(dict(params or {}), column, kept, keep_all, drop=options.columns(drop)))
    )


async def make_plan(
    cluster: Predictions, model: str, version: int, chosen: Options, on_error: str, per_partition: bool, retry_s: float
) -> Plan:
    """Raises NotFound, NotReady, InvalidArgument."""
    if not retry_s > 0:
        raise InvalidArgument(f"retry_s must be positive, not {retry_s}")
    deadline = cluster._deadline()
    info, _ = await first_model(cluster, model, deadline)
    if info.model != model:
        raise InvalidArgument(
            f"{model} is an application, whose versions cannot be pinned: make a predictor for each of its models, or "
            "call `cluster.predict` in the partition's function"
        )
    check_deployed(info)
    version = version or info.version
    signature = await stored_signature(cluster, model, version, deadline)
    if signature is None:
        raise NotFound(f"version {version} of {model} has no signature: see `idunno models {model}`")
    if timeout_s := (await config_of(cluster, model)).request_timeout:
        signature = msgspec.structs.replace(signature, timeout_s=float(timeout_s))
    plan = Plan(model, version, signature, chosen, on_error == "column", per_partition, retry_s)
    plan.check_may_partition()
    plan.check_params()
    return plan


def _why_whole(signature: Signature) -> str:
    """Other models whose rows interact get one row a call, however the rows arrive."""
    if signature.inputs[0].type == JSON and signature.inputs[0].meaning == "request":
        return "it takes a request, not rows"
    policy = signature.batching
    if not policy.whole:
        return ""
    return policy.explanation if policy.rows_interact else IF_INDEPENDENT


async def send(cluster: Predictions, plan: Plan, content: bytes, kind: str, tensors: bool) -> Prediction:
    """Send one request until it has a response. Raises Conflict if the version was replaced, and
    what `predict` raises."""
    loop = asyncio.get_running_loop()
    end_s, longest_s = loop.time() + plan.retry_s, cluster._timeout_s or REQUEST_S + call_timeout_s(plan.signature)
    chosen = options.encode(plan.sent)
    request = PredictFile(plan.model, plan.version, kind, options=chosen, tensors=tensors, row_errors=plan.error_column)
    attempts = Attempts(f"the request to {plan.model}", lambda: end_s - loop.time(), changes=False, rng=random.Random())
    async for left_s in attempts:
        try:
            return await cluster._predict(request, content, Deadline(min(left_s, longest_s), 0))
        except IdunnoError as error:
            if isinstance(error, (NotFound, NotReady)):  # otherwise this node lags, or the model is loading
                await _check_serves(cluster, plan, error)
            attempts.failed(error, passes=may_pass(error) or isinstance(error, (Exhausted, NotFound, NotReady)))
            cluster.session.log_waiting(error, attempts.waited_s)
    raise attempts.late()


async def _check_serves(cluster: Predictions, plan: Plan, error: IdunnoError) -> None:
    try:
        info = await cluster._call(GET_MODEL, GetModel(plan.model))
    except NotFound:
        raise _replaced(plan, "was removed") from error
    if info.version != plan.version and isinstance(error, NotFound):
        raise _replaced(plan, f"does not serve: version {info.version} does") from error
    if info.state == "failed":
        raise error


def _replaced(plan: Plan, what: str) -> Conflict:
    return Conflict(
        f"this predictor is for version {plan.version} of {plan.model}, which {what}; so that results do not mix "
        "versions, make a new predictor and score all partitions again"
    )
