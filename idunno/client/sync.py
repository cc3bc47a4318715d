# `idunno.connect`: the client for programs without asyncio.
#
# Rule 1: an event loop runs in one private thread (loop.py). Every method gives its work to that
#         loop and waits for it.
# Rule 2: names, arguments, results, errors and docstrings are those of api.py. A new method there
#         needs one line here. Only pickling and the functions for engines have no counterpart.
# Rule 3: a pickle holds an Address. The copy uses the connection of its process (shared.py).
from __future__ import annotations

import inspect
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Mapping, Sequence
from functools import update_wrapper
from pathlib import Path
from typing import Any, Concatenate, Final, Literal

from idunno.base.errors import InvalidArgument
from idunno.client import api, shared
from idunno.client.connection.address import Address, address_of
from idunno.client.engines.backends import Backend, Pinned, Remote
from idunno.client.engines.predictor import Predictor
from idunno.client.engines.requests import RETRY_S, checked_options, make_plan
from idunno.client.engines.spark import column_function
from idunno.client.engines.trust import pin
from idunno.client.loop import LoopThread
from idunno.client.serving.failures import FinishedJob
from idunno.features.notebook.client import with_callers_settings

_AWAITED: Final = re.compile(r"\(await ([\w.]+\([^()]*\))\)")
"""Matches `(await cluster.status())` in an example."""


class _Mirror[Original](ABC):
    """An object of api.py, and the thread in which it works."""

    @property
    @abstractmethod
    def _thread(self) -> LoopThread: ...

    @property
    @abstractmethod
    def _original(self) -> Original: ...


def _waits[Original, **P, T](
    method: Callable[Concatenate[Original, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Mirror[Original], P], T]:
    """The method that runs `method` and waits for its result."""

    def call(self: _Mirror[Original], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._thread.run(method(self._original, *args, **kwargs))

    return _described(call, method)


def _submits[**P](
    method: Callable[Concatenate[api.Cluster, P], Coroutine[Any, Any, api.Job]],
) -> Callable[Concatenate[Cluster, P], Job]:
    """The same for a method that begins a job."""

    def call(self: Cluster, /, *args: P.args, **kwargs: P.kwargs) -> Job:
        job = self._thread.run(method(self._original, *args, **kwargs))
        source = job._source if isinstance(job._source, Path) else None  # a URL may hold a password
        return Job(self, job.id, job.model, job._index, source, job)

    return _described(call, method)


def _finishes[Original, **P](
    method: Callable[Concatenate[Original, P], Coroutine[Any, Any, FinishedJob]],
    results: Callable[[Any, str], Iterator[dict[str, Any]]],
) -> Callable[Concatenate[_Mirror[Original], P], FinishedJob]:
    """The same for a method that waits for a job. `results` iterates over that job's results."""

    def call(self: _Mirror[Original], /, *args: P.args, **kwargs: P.kwargs) -> FinishedJob:
        finished = self._thread.run(method(self._original, *args, **kwargs))
        return finished.with_results(lambda: results(self, finished.job))

    return _described(call, method)


def _iterates[Original, **P, T](
    method: Callable[Concatenate[Original, P], AsyncGenerator[T]],
    in_batches: Callable[Concatenate[Original, P], AsyncGenerator[list[T]]] | None = None,
) -> Callable[Concatenate[_Mirror[Original], P], Iterator[T]]:
    """The method that yields the items of `method`. They are fetched `in_batches`, because each
    fetch costs a switch between the threads."""

    def call(self: _Mirror[Original], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        if in_batches is None:
            yield from self._thread.iterate(method(self._original, *args, **kwargs))
            return
        for batch in self._thread.iterate(in_batches(self._original, *args, **kwargs)):
            yield from batch

    signature = inspect.signature(method).replace(return_annotation=Iterator)
    call.__signature__ = signature  # type: ignore[attr-defined]
    return _described(call, method)


def _described[**P, T](call: Callable[P, T], method: Callable[..., object]) -> Callable[P, T]:
    """Give `call` the name, arguments and docstring of `method`, without `await` in examples."""
    update_wrapper(call, method)
    text = _AWAITED.sub(r"\1", method.__doc__ or "")
    call.__doc__ = text.replace("await ", "").replace("async ", "")
    return call


class Job(_Mirror[api.Job]):
    """A submitted batch job, returned by `cluster.infer`. It can be pickled, like its cluster."""

    def __init__(
        self, cluster: Cluster, id: str, model: str, index: Any, source: Path | None, job: api.Job | None = None
    ) -> None:
        self.id, self.model = id, model
        self._cluster, self._index, self._source, self._job = cluster, index, source, job

    def __reduce__(self) -> tuple[Any, ...]:
        return Job, (self._cluster, self.id, self.model, self._index, self._source)

    def __repr__(self) -> str:
        return f"<Job {self.id[:8]}>" if self._job is None else repr(self._job)

    @property
    def _thread(self) -> LoopThread:
        return self._cluster._thread

    @property
    def _original(self) -> api.Job:
        cluster = self._cluster._original
        if self._job is None or self._job._cluster is not cluster:  # unpickled, or forked since
            self._job = api.Job(cluster, self._cluster.job(self.id), self._index, self._source)
        return self._job

    info = _waits(api.Job.info)
    wait = _finishes(api.Job.wait, lambda job, _: job.results(check=False))
    results = _iterates(api.Job.results, api.Job._result_batches)
    to_arrow = _waits(api.Job.to_arrow)
    to_pandas = _waits(api.Job.to_pandas)
    save = _waits(api.Job.save)
    report = _waits(api.Job.report)
    cancel = _waits(api.Job.cancel)
    forget = _waits(api.Job.forget)


class Cluster(_Mirror[api.Cluster]):
    """A connection to a cluster that survives node failures, from `idunno.connect`.

    Use it with `with`, or call `close` at the end. Threads may share it. It can be pickled:
    the copy holds no key, and connects on first use with the login of its own process.
    """

    def __init__(self, address: Address, own: shared.Connection | None = None) -> None:
        self._address, self._own = address, own

    def __reduce__(self) -> tuple[Any, ...]:
        return Cluster, (self._address,)

    def __repr__(self) -> str:
        return f"<Cluster at {self._address.where}>" if self._own is None else repr(self._original)

    @property
    def _thread(self) -> LoopThread:
        return (self._own or shared.connection(self._address))[0]

    @property
    def _original(self) -> api.Cluster:
        return (self._own or shared.connection(self._address))[1]

    def close(self) -> None:
        """Close the connection.

        A second call does nothing, nor does a call in a forked child or at interpreter exit.
        Unpickled copies share one connection, which stays open until their process ends.

        >>> cluster.close()
        """
        if self._own is not None:
            self._thread.close(self._original.close)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *about: object) -> None:
        self.close()

    # files
    put = _waits(api.Cluster.put)
    put_folder = _waits(api.Cluster.put_folder)
    get = _waits(api.Cluster.get)
    get_folder = _waits(api.Cluster.get_folder)
    get_versions = _waits(api.Cluster.get_versions)
    stat = _waits(api.Cluster.stat)
    versions = _waits(api.Cluster.versions)
    ls = _waits(api.Cluster.ls)
    where = _waits(api.Cluster.where)
    store = _waits(api.Cluster.store)
    delete = _waits(api.Cluster.delete)
    delete_folder = _waits(api.Cluster.delete_folder)
    retain = _waits(api.Cluster.retain)
    trash = _waits(api.Cluster.trash)
    restore = _waits(api.Cluster.restore)
    restore_folder = _waits(api.Cluster.restore_folder)
    empty_trash = _waits(api.Cluster.empty_trash)
    repair = _waits(api.Cluster.repair)
    scrub = _waits(api.Cluster.scrub)

    # models
    deploy = _waits(with_callers_settings(api.Cluster.deploy))
    rollback = _waits(api.Cluster.rollback)
    restart = _waits(api.Cluster.restart)
    stop = _waits(api.Cluster.stop)
    start = _waits(api.Cluster.start)
    promote = _waits(api.Cluster.promote)
    set_rule = _waits(api.Cluster.set_rule)
    canary = _waits(api.Cluster.canary)
    model_logs = _waits(api.Cluster.model_logs)
    model_settings = _waits(api.Cluster.model_settings)
    configure = _waits(api.Cluster.configure)
    undeploy = _waits(api.Cluster.undeploy)
    models = _waits(api.Cluster.models)
    model = _waits(api.Cluster.model)
    footprints = _waits(api.Cluster.footprints)
    process_ends = _waits(api.Cluster.process_ends)
    app_url = _waits(api.Cluster.app_url)
    signature = _waits(api.Cluster.signature)
    drift = _waits(api.Cluster.drift)
    track = _waits(api.Cluster.track)
    untrack = _waits(api.Cluster.untrack)
    feedback = _waits(api.Cluster.feedback)
    accuracy = _waits(api.Cluster.accuracy)
    set_reference = _waits(api.Cluster.set_reference)
    predict = _waits(api.Cluster.predict)
    stream = _iterates(api.Cluster.stream)
    batch_size = _waits(api.Cluster.batch_size)
    rates = _waits(api.Cluster.rates)
    times = _waits(api.Cluster.times)
    assignments = _waits(api.Cluster.assignments)
    explain = _waits(api.Cluster.explain)

    # applications
    set_application = _waits(api.Cluster.set_application)
    put_application = _waits(api.Cluster.put_application)
    applications = _waits(api.Cluster.applications)
    application = _waits(api.Cluster.application)
    application_stats = _waits(api.Cluster.application_stats)
    remove_application = _waits(api.Cluster.remove_application)
    apply = _waits(api.Cluster.apply)
    export = _waits(api.Cluster.export)

    # jobs
    infer = _submits(api.Cluster.infer)
    jobs = _waits(api.Cluster.jobs)
    job = _waits(api.Cluster.job)
    wait = _finishes(api.Cluster.wait, lambda cluster, job: cluster.results(job, check=False))
    results = _iterates(api.Cluster.results, api.Cluster._result_batches)
    save_results = _waits(api.Cluster.save_results)
    report = _waits(api.Cluster.report)
    outputs = _waits(api.Cluster.outputs)
    cancel = _waits(api.Cluster.cancel)
    forget = _waits(api.Cluster.forget)
    forget_older_than = _waits(api.Cluster.forget_older_than)
    retention = _waits(api.Cluster.retention)

    # Spark, Dask, Ray and Polars
    def predictor(
        self,
        model: str,
        *,
        keep: str | Sequence[str] = (),
        keep_all: bool = False,
        drop: str | Sequence[str] = (),
        on_error: Literal["raise", "column"] = "raise",
        sample: Any = None,
        schema: Any = None,
        version: int = 0,
        column: str = "",
        params: Mapping[str, Any] | None = None,
        per_partition: bool = False,
        retry_s: float = RETRY_S,
        local: bool = False,
        trust: bool | str | Sequence[str] = False,
    ) -> Predictor:
        """Return a picklable function that scores a partition of Spark, Dask, Ray or Polars.

        It returns a frame of the same library, with the same columns and types for every
        partition (see `idunno docs spark-dask-ray`). If the signature does not declare the
        outputs, give a `sample` of input rows, or their types as `schema`. A rejected row
        raises, or with `on_error="column"` gets its reason in the column `error`. All rows go
        to `version`, by default the one that serves now; once it is replaced, calls raise
        Conflict. DataFrame code without `batch = true`, and a model whose rows interact, need
        `per_partition`, which makes each partition one request. A request is retried for `retry_s`.
        `keep`, `keep_all`, `drop`, `column` and `params` are as in `infer`.

        With `local`, each process that calls it fetches the version once and runs it itself,
        outside the sandbox and with its own packages, also after another deploy. A version that can
        carry code needs `trust`, unless you have deployed it: True, or the names of the users whose
        code may run. Raises NotFound, NotReady, InvalidArgument, PermissionDenied.

        >>> predict = cluster.predictor("churn", keep="id")
        >>> predict = cluster.predictor("churn", keep="id", local=True)
        >>> predict = cluster.predictor("tags", schema={"label": "string", "score": "float64"})
        """
        if trust and not local:
            raise InvalidArgument("trust is only for local=True: in the cluster, every model runs in its sandbox")
        chosen = checked_options(keep, keep_all, drop, column, params, on_error, per_partition)
        plan = self._thread.run(make_plan(self._original, model, version, chosen, on_error, per_partition, retry_s))
        backend: Backend = Remote(Cluster(self._address))
        if local:
            backend = Pinned(Cluster(self._address), self._thread.run(pin(self._original, plan, trust=trust)))
        predictor = Predictor._of(backend, plan, sample, schema)
        predictor.schema()  # outputs without known types are an error now, and not on an executor
        return predictor

    def spark_udf(self, model: str, **options: Any) -> Callable[..., Any]:
        """Return a function that makes a Spark column of predictions from input columns.

        It takes names, columns or structs; without any, the columns that the model names. The
        result is a struct, or a plain column if the model has one output. `options` are those
        of `predictor`. Raises what that raises.

        >>> churn = cluster.spark_udf("churn")
        >>> prediction = churn("age", "plan")
        """
        return column_function(self.predictor(model, **options))

    # trainings
    train = _waits(api.Cluster.train)
    follow_training = _waits(api.Cluster.follow_training)
    training = _waits(api.Cluster.training)
    trainings = _waits(api.Cluster.trainings)
    cancel_training = _waits(api.Cluster.cancel_training)

    # streams
    add_stream = _waits(api.Cluster.add_stream)
    streams = _waits(api.Cluster.streams)
    pause_stream = _waits(api.Cluster.pause_stream)
    resume_stream = _waits(api.Cluster.resume_stream)
    remove_stream = _waits(api.Cluster.remove_stream)

    # locations and schedules
    add_location = _waits(api.Cluster.add_location)
    locations = _waits(api.Cluster.locations)
    remove_location = _waits(api.Cluster.remove_location)
    config = _waits(api.Cluster.config)
    set_config = _waits(api.Cluster.set_config)
    volumes = _waits(api.Cluster.volumes)
    volume = _waits(api.Cluster.volume)
    get_volume = _waits(api.Cluster.get_volume)
    discarded = _waits(api.Cluster.discarded)
    get_discarded = _waits(api.Cluster.get_discarded)
    put_volume = _waits(api.Cluster.put_volume)
    reset_volume = _waits(api.Cluster.reset_volume)
    move_volume = _waits(api.Cluster.move_volume)
    restore_volume = _waits(api.Cluster.restore_volume)
    delete_volume_copy = _waits(api.Cluster.delete_volume_copy)
    delete_volume = _waits(api.Cluster.delete_volume)
    set_secret = _waits(api.Cluster.set_secret)
    secrets = _waits(api.Cluster.secrets)
    remove_secret = _waits(api.Cluster.remove_secret)
    add_schedule = _waits(api.Cluster.add_schedule)
    schedules = _waits(api.Cluster.schedules)
    run_schedule = _waits(api.Cluster.run_schedule)
    pause_schedule = _waits(api.Cluster.pause_schedule)
    resume_schedule = _waits(api.Cluster.resume_schedule)
    accept_schedule = _waits(api.Cluster.accept_schedule)
    remove_schedule = _waits(api.Cluster.remove_schedule)

    # commands in containers
    exec = _waits(api.Cluster.exec)

    # owners and the audit log
    owners = _waits(api.Cluster.owners)
    transfer = _waits(api.Cluster.transfer)
    share = _waits(api.Cluster.share)
    unshare = _waits(api.Cluster.unshare)
    audit = _waits(api.Cluster.audit)

    # the network of models, and notifications
    network_grants = _waits(api.Cluster.network_grants)
    grant_network = _waits(api.Cluster.grant_network)
    revoke_network = _waits(api.Cluster.revoke_network)
    domain = _waits(api.Cluster.domain)
    set_domain = _waits(api.Cluster.set_domain)
    unset_domain = _waits(api.Cluster.unset_domain)
    add_notification = _waits(api.Cluster.add_notification)
    notifications = _waits(api.Cluster.notifications)
    remove_notification = _waits(api.Cluster.remove_notification)
    test_notifications = _waits(api.Cluster.test_notifications)

    # the cluster itself
    members = _waits(api.Cluster.members)
    member_events = _waits(api.Cluster.member_events)
    status = _waits(api.Cluster.status)
    new_token = _waits(api.Cluster.new_token)
    new_http_key = _waits(api.Cluster.new_http_key)
    new_ci_login = _waits(api.Cluster.new_ci_login)
    tokens = _waits(api.Cluster.tokens)
    revoke_token = _waits(api.Cluster.revoke_token)
    users = _waits(api.Cluster.users)
    revoke_user = _waits(api.Cluster.revoke_user)
    leave = _waits(api.Cluster.leave)
    remove = _waits(api.Cluster.remove)
    pause = _waits(api.Cluster.pause)
    resume = _waits(api.Cluster.resume)
    upgrade = _waits(api.Cluster.upgrade)
    clock = _waits(api.Cluster.clock)
    grep = _waits(api.Cluster.grep)
    dashboard_link = _waits(api.Cluster.dashboard_link)
    end_sign_ins = _waits(api.Cluster.end_sign_ins)
    check = _waits(api.Cluster.check)
    trace = _waits(api.Cluster.trace)
    snapshot = _waits(api.Cluster.snapshot)
    dump = _waits(api.Cluster.dump)


def connect(where: str | Path | None = None, *, timeout_s: float | None = None) -> Cluster:
    """Connect to a cluster.

    `where` is the directory of an `idunno up`, or HOST:PORT after `idunno login`. The default
    is $IDUNNO_LOGIN, then $IDUNNO_CLUSTER, the local cluster, and the only login. `timeout_s`
    applies to every call; without it, each kind of call has its own timeout.

    Raises Unavailable (there is no cluster, or no node responds), Unauthenticated.

    >>> with idunno.connect("192.168.1.10:7400") as cluster:
    ...     print(cluster.members())
    """
    cluster = _connect(lambda: api.connect_async(where, timeout_s=timeout_s))
    try:
        cluster._address = cluster._thread.run(address_of(cluster._original))
    except BaseException:
        cluster.close()
        raise
    return cluster


def _connect(opening: Callable[[], Coroutine[Any, Any, api.Cluster]]) -> Cluster:
    thread, cluster = shared.open_connection(opening)
    return Cluster(Address(cluster.session.place.where, "", cluster._timeout_s), (thread, cluster))
