# `idunno.connect`: the client for programs without asyncio.
#
# Rule 1: an event loop runs in one private thread (loop.py). Every method gives its work to that
#         loop and waits for it.
# Rule 2: this file has no logic of its own. Names, arguments, results, errors and docstrings are
#         those of api.py. A new method there needs one line here.
from __future__ import annotations

import inspect
import re
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from functools import update_wrapper
from pathlib import Path
from types import TracebackType
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeVar

from idunno.client import api
from idunno.client.loop import LoopThread
from idunno.client.serving.failures import FinishedJob

P = ParamSpec("P")
T = TypeVar("T")
Original = TypeVar("Original", covariant=True)

_AWAITED: Final = re.compile(r"\(await ([\w.]+\([^()]*\))\)")
"""Matches `(await cluster.status())` in an example."""


class _Mirror(Generic[Original]):
    """An object of api.py, and the thread in which it works."""

    def __init__(self, thread: LoopThread, original: Original) -> None:
        self._thread = thread
        self._original = original

    def __repr__(self) -> str:
        return repr(self._original)


def _waits(
    method: Callable[Concatenate[Original, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Mirror[Original], P], T]:
    """The method that runs `method` and waits for its result."""

    def call(self: _Mirror[Original], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._thread.run(method(self._original, *args, **kwargs))

    return _described(call, method)


def _submits(
    method: Callable[Concatenate[Original, P], Coroutine[Any, Any, api.Job]],
) -> Callable[Concatenate[_Mirror[Original], P], Job]:
    """The same for a method that begins a job."""

    def call(self: _Mirror[Original], /, *args: P.args, **kwargs: P.kwargs) -> Job:
        return Job(self._thread, self._thread.run(method(self._original, *args, **kwargs)))

    return _described(call, method)


def _finishes(
    method: Callable[Concatenate[Original, P], Coroutine[Any, Any, FinishedJob]],
    results: Callable[[Any, str], Iterator[dict[str, Any]]],
) -> Callable[Concatenate[_Mirror[Original], P], FinishedJob]:
    """The same for a method that waits for a job. `results` iterates over that job's results."""

    def call(self: _Mirror[Original], /, *args: P.args, **kwargs: P.kwargs) -> FinishedJob:
        finished = self._thread.run(method(self._original, *args, **kwargs))
        return finished.with_results(lambda: results(self, finished.job))

    return _described(call, method)


def _iterates(
    method: Callable[Concatenate[Original, P], AsyncGenerator[T, None]],
    in_batches: Callable[Concatenate[Original, P], AsyncGenerator[list[T], None]] | None = None,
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


def _described(call: Callable[P, T], method: Callable[..., object]) -> Callable[P, T]:
    """Give `call` the name, arguments and docstring of `method`, without `await` in examples."""
    update_wrapper(call, method)
    text = _AWAITED.sub(r"\1", method.__doc__ or "")
    call.__doc__ = text.replace("await ", "").replace("async ", "")
    return call


class Job(_Mirror[api.Job]):
    """A submitted batch job, returned by `cluster.infer`."""

    def __init__(self, thread: LoopThread, original: api.Job) -> None:
        super().__init__(thread, original)
        self.id = original.id
        self.model = original.model

    info = _waits(api.Job.info)
    wait = _finishes(api.Job.wait, lambda job, _: job.results())
    results = _iterates(api.Job.results, api.Job._result_batches)
    to_arrow = _waits(api.Job.to_arrow)
    to_pandas = _waits(api.Job.to_pandas)
    save = _waits(api.Job.save)
    cancel = _waits(api.Job.cancel)
    forget = _waits(api.Job.forget)


class Cluster(_Mirror[api.Cluster]):
    """A connection to a cluster that survives node failures, from `idunno.connect`.

    Use it with `with`, or call `close` at the end. Threads may share it.
    """

    def close(self) -> None:
        """Close the connection.

        A second call does nothing, nor does a call in a forked child or at interpreter exit.

        >>> cluster.close()
        """
        self._thread.close(self._original.close)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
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
    deploy = _waits(api.Cluster.deploy)
    rollback = _waits(api.Cluster.rollback)
    promote = _waits(api.Cluster.promote)
    model_settings = _waits(api.Cluster.model_settings)
    configure = _waits(api.Cluster.configure)
    undeploy = _waits(api.Cluster.undeploy)
    models = _waits(api.Cluster.models)
    model = _waits(api.Cluster.model)
    signature = contract = _waits(api.Cluster.signature)
    drift = quality = _waits(api.Cluster.drift)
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
    application_stats = application_figures = _waits(api.Cluster.application_stats)
    remove_application = _waits(api.Cluster.remove_application)
    apply = _waits(api.Cluster.apply)
    export = _waits(api.Cluster.export)

    # jobs
    infer = _submits(api.Cluster.infer)
    jobs = _waits(api.Cluster.jobs)
    job = _waits(api.Cluster.job)
    wait = _finishes(api.Cluster.wait, lambda cluster, job: cluster.results(job))
    results = _iterates(api.Cluster.results, api.Cluster._result_batches)
    save_results = _waits(api.Cluster.save_results)
    outputs = _waits(api.Cluster.outputs)
    cancel = _waits(api.Cluster.cancel)
    forget = _waits(api.Cluster.forget)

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

    # the cluster itself
    members = _waits(api.Cluster.members)
    member_events = _waits(api.Cluster.member_events)
    status = _waits(api.Cluster.status)
    new_token = _waits(api.Cluster.new_token)
    new_http_key = _waits(api.Cluster.new_http_key)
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
    is $IDUNNO_CLUSTER, then the local cluster, then the only login. `timeout_s` applies to
    every call; without it, each kind of call has its own timeout.

    Raises Unavailable (there is no cluster, or no node responds), Unauthenticated.

    >>> with idunno.connect("192.168.1.10:7400") as cluster:
    ...     print(cluster.members())
    """
    return _connect(lambda: api.connect_async(where, timeout_s=timeout_s))


def _connect(opening: Callable[[], Coroutine[Any, Any, api.Cluster]]) -> Cluster:
    thread = LoopThread()
    try:
        return Cluster(thread, thread.run(opening()))
    except BaseException:
        thread.close()
        raise
