"""Small apps whose responses depend on how they are started. Each has the route POST /predict."""

import re
from dataclasses import dataclass, field
from textwrap import dedent


@dataclass(frozen=True)
class App:
    command: str
    """Its owner's, which listens on $PORT."""
    files: dict
    declared_in: str = "Procfile"
    """The file that gets the command; "": none does."""
    paths: tuple = ()
    """More requests to compare, by GET."""
    differs: str = ""
    """What a warning must name. Without it there is none, and the responses are equal."""
    options: dict = field(default_factory=dict)


def code(*parts):
    return "\n".join(dedent(part).strip("\n") for part in parts) + "\n"


def main(*lines):
    return "if __name__ == '__main__':\n" + re.sub(r"(?m)^", "    ", code(*lines))


HEAD = "import os, time\nPORT = int(os.environ.get('PORT', 0))"
FLASK = code(HEAD, "import flask\napp = flask.Flask(__name__)")
FLASK += "app.post('/predict')(lambda: {'y': score(flask.request.json['x'])})"
FASTAPI = code(HEAD, "import fastapi, uvicorn\napp = fastapi.FastAPI()")
ASYNC = FASTAPI + "@app.post('/predict')\nasync def predict(row: dict): return {'y': score(row['x'])}"
FASTAPI += "@app.post('/predict')\ndef predict(row: dict): return {'y': score(row['x'])}"
BOTTLE = code(
    HEAD, "from bottle import post, request, run", "post('/predict')(lambda: {'y': score(request.json['x'])})"
)
QUART = code(HEAD, "import quart\napp = quart.Quart(__name__)\n@app.post('/predict')")
QUART += "async def predict(): return {'y': score((await quart.request.json)['x'])}"

WEIGHTS = "weights = {'w': 1}\ndef score(x): return weights['w'] * x"
LOAD = "weights.update(w=3)"
FROM_ENV = "def score(x): return int(os.environ.get('WEIGHT', 1)) * x"
NOT_THREAD_SAFE = """
    def score(x):
        score.input = x
        time.sleep(0.003)
        return 2 * score.input
"""
TWO_AT_MOST = """
    running = []
    def score(x):
        running.append(x)
        time.sleep(0.003)
        is_crowded = len(running) > 2
        running.remove(x)
        return -1 if is_crowded else x
"""
OF_THE_MAIN_THREAD = """
    import decimal, signal, sqlite3
    signal.signal(signal.SIGALRM, print)
    decimal.getcontext().prec = 3
    database = sqlite3.connect(":memory:")
    def score(x):
        signal.signal(signal.SIGALRM, print)
        return float(decimal.Decimal(database.execute("select ?", [x]).fetchone()[0]) / 7)
"""
QUEUED = """
    import queue, threading
    tasks = queue.Queue()
    def work():
        for x, result in iter(tasks.get, None):
            result.put(x + 1)
    def score(x):
        tasks.put((x, result := queue.Queue()))
        return result.get(timeout=20)
"""
IN_ITS_LOOP = """
    import asyncio
    def score(x): return x if asyncio.get_running_loop() is serve.loop else -1
    async def serve():
        serve.loop = asyncio.get_running_loop()
        await uvicorn.Server(uvicorn.Config(app, port=PORT)).serve()
"""
GUARDS = """
    import flask
    from a2wsgi import WSGIMiddleware
    from fastapi.staticfiles import StaticFiles

    def refuse(request: fastapi.Request):
        if request.url.path.startswith("/private"):
            raise fastapi.HTTPException(403)
    class Guard:
        def __init__(self, app): self.app = app
        async def __call__(self, scope, receive, send):
            is_guarded = scope.get("path") in ("/v1/keys", "/v2/keys", "/old/keys")
            await (fastapi.Response(None, 402) if is_guarded else self.app)(scope, receive, send)
    @app.middleware("http")
    async def guard(request, call_next):
        return fastapi.Response(None, 401) if request.url.path.startswith("/admin") else await call_next(request)
    app.get("/admin/reset")(lambda: "done")
    app.get("/private", dependencies=[fastapi.Depends(refuse)])(lambda: "done")
    app.mount("/v1", v1 := fastapi.FastAPI())
    v1.add_middleware(Guard)
    v1.get("/keys")(lambda: "done")
    @v1.get("/links")
    def links(request: fastapi.Request):
        urls = request.url, request.url.replace(path="/a"), request.url_for("static", path="a.txt")
        return [request.url.path, *map(str, urls)]
    app.mount("/static", StaticFiles(directory="static"), "static")
    app.mount("/old", Guard(WSGIMiddleware(old := flask.Flask("old"))))
    app.mount("/v2", lambda *arguments: v1(*arguments))
    old.get("/links")(lambda: [flask.request.path, flask.request.url])
"""
QUART_GUARD = """
    routed = app.asgi_app
    async def guard(scope, receive, send):
        await routed(scope | {"path": "/gone"} if scope.get("path") == "/admin" else scope, receive, send)
    app.asgi_app = guard
    @app.get("/admin")
    @app.get("/links")
    async def links(): return [quart.request.path, quart.url_for("predict", _external=True)]
"""
SETTINGS = "import os\nos.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')\n"
DJANGO = {
    "manage.py": SETTINGS + "from django.core.management import execute_from_command_line as run\n" + main("run()"),
    "shop/__init__.py": "",
    "shop/wsgi.py": SETTINGS
    + "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()",
    "shop/asgi.py": SETTINGS
    + "from django.core.asgi import get_asgi_application\napplication = get_asgi_application()",
    "shop/settings.py": code("""
        SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "x", ["*"], "shop.urls"
        WSGI_APPLICATION = "shop.wsgi.application"
        INSTALLED_APPS = ["risk"]
        MIDDLEWARE = ["shop.urls.guard"]
    """),
    "shop/urls.py": code("""
        import json
        from django.apps import apps
        from django.http import JsonResponse
        from django.urls import path, reverse
        def guard(view):
            def check(request):
                return JsonResponse({}, status=401) if request.path in ("/admin", reverse("keys")) else view(request)
            return check
        def predict(request):
            return JsonResponse({"y": apps.get_app_config("risk").weight * json.loads(request.body or '{"x": 0}')["x"]})
        def links(request):
            return JsonResponse({request.path: [request.build_absolute_uri(), request.build_absolute_uri(reverse("keys"))]})
        urlpatterns = [path("predict", predict), path("admin", links), path("keys", links, name="keys"), path("links", links)]
    """),
    "risk/__init__.py": "",
    "risk/apps.py": code("""
        from django.apps import AppConfig
        class Risk(AppConfig):
            name, weight = "risk", int(open("risk/weights.csv").read())
    """),
    "risk/weights.csv": "4",
}
DJANGO_PATHS = ("/admin", "/keys", "/links?page=2")
STATIC_FILES = "DEBUG, STATIC_URL = True, 'static/'\nINSTALLED_APPS += ['django.contrib.staticfiles']\n"
GUNICORN = "gunicorn -b 127.0.0.1:$PORT app:app"
UVICORN = "uvicorn app:app --port $PORT"
RUN = "app.run(port=PORT)"


def script(*parts, command="python app.py", files=(), **fields):
    return App(command, {"app.py": code(*parts), **dict(files)}, **fields)


APPS = {
    "plain-flask": script(FLASK, WEIGHTS, command="flask run -p $PORT", declared_in=""),
    "plain-fastapi": script(FASTAPI, WEIGHTS, command=UVICORN, declared_in="Dockerfile"),
    # A script runs whole.
    "weights-in-main": script(FLASK, WEIGHTS, main(LOAD, RUN), declared_in="Dockerfile"),
    "no-command": script(
        FLASK, WEIGHTS, main(LOAD, "app.run(port=PORT, debug=True, use_reloader=False)"), declared_in=""
    ),
    "named-app": script(FLASK, WEIGHTS, main(LOAD, RUN), declared_in="", options={"web": "app:app"}),
    "block-not-run": script(FLASK, WEIGHTS, main(LOAD, RUN), command=GUNICORN),
    "clean-up-waits": script(FLASK, WEIGHTS, main(LOAD, f"try: {RUN}\nfinally: weights.clear()")),
    "unguarded-run": script(FLASK, WEIGHTS, RUN, LOAD, declared_in=""),
    "worker-thread": script(FLASK, QUEUED, main("threading.Thread(target=work, daemon=True).start()", RUN)),
    "server-thread": script(
        FLASK, WEIGHTS, main("import threading", LOAD, "threading.Thread(target=app.run, args=(None, PORT)).start()")
    ),
    "arguments": script(
        FLASK,
        WEIGHTS,
        main("import sys", "weights['w'] = int(open(sys.argv[1]).read())", "app.run(port=int(sys.argv[2]))"),
        command="python -u app.py data/w.csv $PORT",
        files={"data/w.csv": "5"},
    ),
    "pickle-of-main": script(
        FLASK,
        "import pickle\nclass Net:\n    def __call__(self, x): return 4 * x",
        main(r"score = pickle.loads(b'c__main__\nNet\n)R.')", RUN),
    ),
    "app-in-main": script(WEIGHTS, main(LOAD, FLASK, RUN), declared_in=""),
    "uvicorn-run": script(FASTAPI, WEIGHTS, main(LOAD, "uvicorn.run(app, port=PORT)")),
    "uvicorn-imports-again": script(
        FASTAPI, WEIGHTS, main(LOAD, "uvicorn.run('app:app', port=PORT, reload=True)"), declared_in=""
    ),
    "uvicorn-in-a-loop": script(
        ASYNC,
        IN_ITS_LOOP,
        main("asyncio.run(serve())"),
    ),
    "launcher": script(
        FASTAPI,
        FROM_ENV,
        command="python run.py",
        declared_in="",
        files={
            "run.py": code(
                HEAD, "import uvicorn", main("os.environ['WEIGHT'] = '6'\nuvicorn.run('app:app', port=PORT)")
            )
        },
    ),
    "package": App(
        "python -m shop",
        {
            "shop/__init__.py": "",
            "shop/api.py": code(FLASK, WEIGHTS, f"def serve():\n    {LOAD}\n    {RUN}"),
            "shop/__main__.py": "from .api import serve\nserve()",
        },
    ),
    "bottle": script(BOTTLE, main(NOT_THREAD_SAFE, "run(port=PORT)")),
    "quart": script(QUART, WEIGHTS, QUART_GUARD, main(LOAD, RUN), paths=("/admin", "/links")),
    "wsgiref": script(
        FLASK,
        "from wsgiref import simple_server",
        main(NOT_THREAD_SAFE, "simple_server.make_server('127.0.0.1', PORT, app).serve_forever()"),
    ),
    # Threads follow the command.
    "one-thread": script(FLASK, NOT_THREAD_SAFE, command=f"{GUNICORN} --workers 2"),
    "two-threads": script(FLASK, TWO_AT_MOST, command=GUNICORN, files={"gunicorn.conf.py": "threads = 2"}),
    "threads-in-toml": script(
        FLASK, NOT_THREAD_SAFE, command=GUNICORN, declared_in="", files={"model.toml": "threads = 1"}
    ),
    "not-threaded": script(FLASK, NOT_THREAD_SAFE, main("app.run(port=PORT, threaded=False)")),
    "waitress": script(
        FLASK, "from waitress import serve", main(TWO_AT_MOST, "serve(app, host='127.0.0.1', port=PORT, threads=2)")
    ),
    "main-thread-wsgi": script(FLASK, OF_THE_MAIN_THREAD, command=GUNICORN, declared_in="start.sh"),
    "main-thread-asgi": script(ASYNC, OF_THE_MAIN_THREAD, command=UVICORN),
    "own-event-loop": script(
        FLASK, "import asyncio\ndef score(x): return asyncio.run(asyncio.sleep(0, x))", command=GUNICORN
    ),
    "one-process": script(
        ASYNC,
        "seen = set()\napp.get('/seen')(lambda: len(seen))\ndef score(x): return seen.add(x) or x",
        command=f"{UVICORN} --workers 1",
        paths=("/seen",),
    ),
    # Code sees its own paths and files.
    "guards": script(
        FASTAPI,
        WEIGHTS,
        GUARDS,
        command=UVICORN,
        files={"static/a.txt": "a"},
        paths=(
            *("/admin/reset", "/web/guards/admin/reset", "/private", "/v1/keys", "/v2/keys", "/old/keys", "/v2/links"),
            *("/v1/links?page=2", "/v1/links/", "/static/a.txt", "/old/links"),
        ),
    ),
    "python-path": script(
        FLASK,
        "try: from tuned import score\nexcept ImportError: score = abs",
        command=f"PYTHONPATH=lib {GUNICORN}",
        files={"lib/tuned.py": "def score(x): return -x"},
    ),
    "django-wsgi": App("gunicorn -b 127.0.0.1:$PORT shop.wsgi", DJANGO, paths=DJANGO_PATHS),
    "django-asgi": App("uvicorn shop.asgi:application --port $PORT", DJANGO, paths=DJANGO_PATHS),
    "django-runserver": App("python manage.py runserver --noreload $PORT", DJANGO, paths=DJANGO_PATHS),
    "django-static-files": App(
        "python manage.py runserver --noreload $PORT",
        DJANGO | {"shop/settings.py": DJANGO["shop/settings.py"] + STATIC_FILES, "risk/static/a.css": "a {}"},
        declared_in="",
        paths=(*DJANGO_PATHS, "/static/a.css"),
    ),
    "django-no-static-url": App(
        "gunicorn -b 127.0.0.1:$PORT shop.wsgi",
        DJANGO | {"shop/settings.py": DJANGO["shop/settings.py"] + STATIC_FILES + "del STATIC_URL\n"},
        declared_in="",
    ),
    "knows-its-server": script(
        FLASK, WEIGHTS, f"if 'gunicorn' in os.environ.get('SERVER_SOFTWARE', ''): {LOAD}", command=GUNICORN
    ),
    "exported": script(FLASK, FROM_ENV, command=f"export WEIGHT=2\n{GUNICORN}", declared_in="start.sh"),
    "given-variable": script(FLASK, FROM_ENV, command=f"WEIGHT=2 {GUNICORN}", options={"env": {"WEIGHT": "2"}}),
    # What differs is named.
    "hook": script(
        FLASK,
        WEIGHTS,
        command=GUNICORN,
        files={"gunicorn.conf.py": f"def post_fork(server, worker):\n    from app import weights\n    {LOAD}"},
        differs="post_fork",
    ),
    "earlier-step": script(
        FLASK,
        "def score(x): return x + os.path.exists('tuned')",
        command=f"python tune.py && {GUNICORN}",
        files={"tune.py": "open('tuned', 'w')"},
        differs="tune.py",
    ),
    "optimized": script(
        FLASK, "def score(x): return x + __debug__", main(RUN), command="python -O app.py", differs="-O"
    ),
    "caught-refusal": script(
        FLASK,
        "import subprocess\ntry: weight = int(subprocess.check_output(['expr', '2']))\nexcept OSError: weight = 0",
        "def score(x): return weight * x",
        command=GUNICORN,
        differs="expr",
    ),
}
