"""Takes an app where its script would open a socket.

All before that point is the framework's own code, and the call returns only when the app stops.
planner/starts/python_code.py finds the same calls in a project's text.
"""

from __future__ import annotations

import inspect
import socket
import traceback
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final

from idunno.runner.interface.model_code import signature_of
from idunno.runtimes.web.serving import Serving
from idunno.sandbox.child.after_import import Patches

_WAITRESS_THREADS: Final = 4
_BOTTLE_THREADS: Final = {"waitress": _WAITRESS_THREADS, "paste": 10, "cheroot": 10, "cherrypy": 10}
"""Its other servers run one request at a time."""


class RunCalls:
    """The replacements for servers. `choose` takes a call's app, and returns the one to serve."""

    def __init__(self, serving: Serving, choose: Callable[[Any], Any]) -> None:
        self._serving, self._choose = serving, choose

    def patches(self) -> Patches:
        return {
            "bottle": self._bottle,
            "flask_socketio": self._socketio,
            "gevent.pywsgi": self._gevent,
            "hypercorn.asyncio": self._hypercorn,
            "quart.app": lambda module: _force(module.Quart, "run", use_reloader=False),
            "uvicorn": self._uvicorn,
            "waitress.server": self._waitress,
            "werkzeug.serving": self._werkzeug,
            "wsgiref.simple_server": self._wsgiref,
        }

    def take_at_socket(self) -> None:
        """For a script with any other server. One thread is safe, whichever that is."""
        create = socket.socket.__init__

        def create_or_serve(sock: socket.socket, family: int = -1, *arguments: Any, **keywords: Any) -> None:
            # urllib3 opens one at its import, to test for IPv6.
            callers = " ".join(frame.f_code.co_name for frame, _ in traceback.walk_stack(inspect.currentframe()))
            is_for_other_use = family == socket.AF_UNIX or "connect" in callers or "_find_and_load" in callers
            if is_for_other_use or self._serving.has_app.is_set():
                return create(sock, family, *arguments, **keywords)
            self._serve(None, 1)
            raise SystemExit

        socket.socket.__init__ = create_or_serve  # type: ignore[method-assign,assignment]

    def _serve(self, app: Any, threads: int) -> None:
        self._serving.here(self._choose(app), threads)

    def _werkzeug(self, module: Any) -> None:
        def run_simple(hostname: str, port: int, application: Any, *_: Any, threaded: bool = False, **__: Any) -> None:
            self._serve(application, 0 if threaded else 1)

        module.run_simple = run_simple

    def _waitress(self, module: Any) -> None:
        def create_server(application: Any, threads: int = _WAITRESS_THREADS, **_: Any) -> _Unbound:
            return _Unbound("", 0, partial(self._serve, application, int(threads)))

        module.create_server = create_server

    def _socketio(self, module: Any) -> None:
        def run(socketio: Any, app: Any, *_: Any, **__: Any) -> None:
            self._serve(app, 0 if socketio.async_mode == "threading" else 1)

        module.SocketIO.run = run

    def _gevent(self, module: Any) -> None:
        module.WSGIServer.serve_forever = lambda server, *_, **__: self._serve(server.application, 1)

    def _wsgiref(self, module: Any) -> None:
        module.make_server = lambda host, port, app, *_, **__: _Unbound(host, port, partial(self._serve, app, 1))

    def _bottle(self, module: Any) -> None:
        own_run = module.run

        def run(app: Any = None, server: Any = "wsgiref", *arguments: Any, **options: Any) -> None:
            adapter = module.ServerAdapter()
            adapter.run = partial(self._serve, threads=int(options.get("threads", _BOTTLE_THREADS.get(server, 1))))
            own_run(app, adapter, *arguments, **options | {"reloader": False, "quiet": True})

        module.run = run

    def _uvicorn(self, module: Any) -> None:
        async def serve(server: Any, sockets: object = None) -> None:
            if not server.config.loaded:
                server.config.load()
            server.started = True
            await self._serving.in_loop(self._choose(server.config.loaded_app))

        # The gateway has applied the headers of proxies, and the worker starts the processes.
        _force(module.Config, "__init__", reload=False, debug=False, workers=1, proxy_headers=False)
        _force(module.Config, "__init__", ssl_keyfile=None, ssl_certfile=None, http="h11", ws="none")
        module.Server.serve = serve

    def _hypercorn(self, module: Any) -> None:
        async def serve(app: Any, config: object, **_: Any) -> None:
            await self._serving.in_loop(self._choose(app))

        module.serve = serve


class _Unbound:
    """A server of wsgiref or waitress without a socket."""

    def __init__(self, host: str, port: int, serve: Callable[[], None]) -> None:
        self.server_address = self.server_name, self.server_port = host, port
        self._serve = serve

    def serve_forever(self, poll_interval: float = 0.0) -> None:
        self._serve()

    def server_close(self, *_: object) -> None:
        """There is nothing to close, and no address to print."""

    def __enter__(self) -> _Unbound:
        return self

    run = serve_forever
    __exit__ = close = print_listen = server_close


def _force(owner: Any, name: str, **forced: Any) -> None:
    """Let a method always get these arguments, as far as its release has them."""
    method = getattr(owner, name)
    signature = signature_of(method)

    @wraps(method)
    def call(*arguments: Any, **keywords: Any) -> Any:
        bound = signature.bind(*arguments, **keywords)
        bound.arguments.update({key: value for key, value in forced.items() if key in signature.parameters})
        return method(*bound.args, **bound.kwargs)

    setattr(owner, name, call)
