"""How apps are imported and started, and their declared route as a model."""

import asyncio
import sys
import threading

import pandas as pd
import pytest

from idunno.base.errors import ModelFailed
from idunno.inputs.tensors.feeds import feeds
from idunno.models.hosted.web import WebRequest
from idunno.models.kinds.interface import RowsRejected
from idunno.runtimes.web.common.route import fetch
from tests.integration.runner.web_apps import FASTAPI, FLASK
from tests.integration.runner.web_apps import load as load
from tests.support.frames import read_all

TYPED = """
class Row(pydantic.BaseModel):
    zip: str
    n: int
    x: float = 1.5
    ok: bool | None = True
    tags: list[int] = []
calls = []
@app.post("/predict")
def predict(row: Row):
    calls.append(row.n)
    return row
@app.get("/health")
def health(): return "ok"
"""


def get(model, path="/"):
    return model.inner.web.wait(fetch(model.inner.web, "GET", path), 30)


@pytest.mark.slow
def test_a_lifespan_gives_its_state_to_requests_and_ends_at_close(load):
    model = load("""
        import contextlib, fastapi
        ended = []
        @contextlib.asynccontextmanager
        async def lifespan(app):
            yield {"factor": 2}
            ended.append(True)
        app = fastapi.FastAPI(lifespan=lifespan)
        @app.get("/")
        def index(request: fastapi.Request): return request.state.factor
    """)
    assert get(model).value() == 2
    model.inner.web.close()
    assert sys.modules["served"].ended == [True]


@pytest.mark.slow
def test_a_failed_startup_fails_the_load_with_its_cause(load):
    with pytest.raises(ModelFailed, match=r"FileNotFoundError.*weights\.pkl.*served\.py line 5"):
        load("""
            import contextlib, fastapi
            @contextlib.asynccontextmanager
            async def lifespan(app):
                yield open("weights.pkl")
            app = fastapi.FastAPI(lifespan=lifespan)
        """)


def test_an_app_without_a_lifespan_serves_and_its_exception_is_a_500(load):
    model = load("async def app(scope, receive, send): raise ValueError")
    assert get(model).status == 500


def test_what_the_import_makes_belongs_to_the_thread_of_async_routes(load):
    source = """
        import signal, sqlite3
        signal.signal(signal.SIGTERM, print)
        database = sqlite3.connect(":memory:")
        @app.get("/")
        async def index(): return database.execute("select 7").fetchone()
    """
    assert get(load(FASTAPI, source)).value() == [7]


@pytest.mark.parametrize(
    ("name", "text"), [("make", "a"), ("make()", "a"), ("make('b')", "b"), ("make(text='c')", "c")]
)
def test_a_factory_is_called(load, name, text):
    source = """
        def make(text="a"):
            app.get("/")(lambda: text)
            return app
    """
    assert get(load(FLASK, source, app=name)).value() == text


@pytest.mark.parametrize(
    "ending",
    [
        "model = 'loaded'\napp.run()",
        "if __name__ == '__main__':\n    name = 'loaded'\n    model = name\n    raise SystemExit",
        "model = None\ndef load():\n    global model\n    model = 'loaded'\nif __name__ == '__main__':\n    load()\n    1 / 0",
        "model = 'loaded'\nif __name__ == '__main__':\n    model = 'only for debugging'",
    ],
)
def test_a_version_of_the_last_release_still_runs_a_part_of_its_main_block(load, ending):
    assert get(load(FLASK, "@app.get('/')\ndef index(): return model", ending, is_stored=True)).value() == "loaded"


@pytest.mark.filterwarnings("ignore:The `root_path`")
@pytest.mark.parametrize("start", [FLASK, FASTAPI, FASTAPI.replace("FastAPI()", "FastAPI(root_path='/api')")])
@pytest.mark.parametrize("is_stored", [False, True])
def test_routes_are_found_below_a_root_path(load, start, is_stored):
    host, sent = load(start, "@app.get('/a b')\ndef index(): return 'x'", is_stored=is_stored).inner.web, []

    async def ask():
        events = asyncio.Queue()
        events.put_nowait({"type": "http.request"})

        async def send(message):
            sent.append(message)

        await host.serve(WebRequest("GET", b"/a%20b", root_path="/web/m"), events.get, send)

    host.wait(ask(), 30)
    assert sent[0]["status"] == 200


@pytest.mark.parametrize("how", ["disconnect", "cancel"])
def test_an_endless_wsgi_response_ends_with_its_client(load, how):
    source = """
        @app.get("/")
        def index():
            try:
                while True:
                    yield "x"
            finally:
                closed.set()
    """
    host = load(FLASK, source).inner.web
    closed = sys.modules["served"].closed = threading.Event()

    async def ask():
        events, sent = asyncio.Queue(), asyncio.Queue()
        events.put_nowait({"type": "http.request"})
        serving = asyncio.create_task(host.serve(WebRequest("GET", b"/"), events.get, sent.put))
        while not (await sent.get()).get("body"):
            pass
        serving.cancel() if how == "cancel" else events.put_nowait({"type": "http.disconnect"})
        await asyncio.wait([serving])

    host.wait(ask(), 30)
    assert closed.wait(30)


@pytest.mark.parametrize("route", ["/predicts", "/health"])
@pytest.mark.parametrize("start", [FASTAPI, FLASK + "import pydantic"])
def test_a_route_that_takes_no_post_fails_the_load_and_names_those_that_do(load, start, route):
    with pytest.raises(ModelFailed, match=f"{route}.*/predict$"):
        load(start, TYPED, route=route)


def test_a_rejected_row_has_the_apps_error_and_no_row_runs_twice(load):
    predict = load(FASTAPI, TYPED, route="/predict").inner.predictor.predict
    good = [{"zip": "a", "n": n} for n in range(20)]
    with pytest.raises(RowsRejected, match="422") as caught:
        predict([*good[:3], {"zip": "a"}, *good[3:]])
    assert list(caught.value.reasons) == [3]
    assert [output["n"] for output in predict(good)] == sorted(sys.modules["served"].calls) == list(range(20))


@pytest.mark.parametrize("kind", ["csv", "parquet"])
def test_the_cells_of_a_table_get_the_types_of_the_apps_schema(load, tmp_path, kind):
    model, path = load(FASTAPI, TYPED, route="/predict"), tmp_path / "table"
    table = pd.DataFrame(
        {"zip": [10115, 8], "n": [3, 4], "x": [2, None], "ok": [False, None], "tags": ["[1, 2]", None]}
    )
    getattr(table, f"to_{kind}")(path, index=False)
    (chunk,) = read_all(path, model.signature, kind=kind)
    (rows,), _ = feeds(chunk, model.signature)
    assert model.run(rows, model.context()).columns[""] == [
        {"zip": "10115", "n": 3, "x": 2, "ok": False, "tags": [1, 2]},
        {"zip": "8", "n": 4, "x": 1.5, "ok": None, "tags": []},
    ]


def test_requests_share_the_threads_of_def_routes(load):
    model = load(FASTAPI, "import threading\napp.get('/')(lambda: threading.get_native_id())")
    assert len({get(model).value() for _ in range(10)}) < 5
