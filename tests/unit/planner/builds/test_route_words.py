"""The words by which a container's routes are named."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from idunno.models.hosted.routes import WORDS_MAX
from idunno.models.images.config import RunConfig
from idunno.models.kinds.files import ENTRY
from idunno.planner.builds.versions import container_version
from idunno.runner.signatures.path_words import path_words
from tests.containers.engine import write_files
from tests.unit.planner.builds.support import BASE, FLASK, plan_of

IMAGE = SimpleNamespace(id="a" * 64, architecture="amd64", config=RunConfig(cmd=["serve"]), has_hub_cache=False)


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")


def words_in_runner(files):
    version = container_version(plan_of(files), IMAGE)
    return path_words(
        write_files(Path("../stored"), {one.name: one.content for one in version.files if one.name == ENTRY})
    )


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("shop/urls.py", 'urlpatterns = [path(\n    "shop/<int:id>/quote/", view)]'),
        ("shop/urls.py", 're_path(r"^shop/", include(router.urls)); router.register(r"quote", Quotes)'),
        ("main.py", 'router = APIRouter(prefix="/shop")\n@router.post("/quote/{id}")'),
        ("src/server.ts", "app.use('/shop', router); router.post(`/quote/:id`, quote)"),
        ("server.js", "if (req.url === '/shop/quote') {}"),
        ("app/shop/[id]/quote/route.ts", "export async function POST() {}"),
        ("main.go", 'mux.HandleFunc("POST /shop/{id}/quote", quote)'),
        ("Quotes.java", '@RequestMapping("shop") class Quotes { @PostMapping("/quote") }'),
        ("pages/shop/quote.tsx", ""),
        ("server.py", 'if self.path.startswith("/shop/quote"): ...'),
        ("main.go", 'switch r.URL.Path { case "/shop/quote": }'),
        ("quotes.controller.ts", "@Controller('shop') class Quotes { @Post('quote') }"),
        ("routes/web.php", "Route::post('shop/quote', [Quotes::class, 'store']);"),
        ("app.rb", "require 'sinatra'\npost '/shop/quote' do"),
        ("plumber.R", "#* @post /shop/quote"),
        ("Program.cs", 'app.MapGroup("/shop").MapPost("/quote", Quote);'),
        ("src/main.rs", 'Router::new().route("/shop/quote", post(quote))'),
    ],
)
def test_the_runner_gets_the_words_of_any_framework(name, source):
    assert {"shop", "quote"} <= set(words_in_runner({"Dockerfile": BASE, name: source}))


def test_a_project_without_a_dockerfile_has_them_too():
    files = {"app.py": f'{FLASK}@app.post("/quote")\ndef quote(): ...', "requirements.txt": "flask"}
    assert words_in_runner(files) == ("quote",)


def test_tokens_and_files_outside_the_build_give_no_word():
    files = {
        "app.py": 'get("/hook/a8f3k2m9x1")',
        "private.py": 'get("/hidden")',
        "node_modules/a.js": "get('/foreign')",
    }
    assert words_in_runner({"Dockerfile": BASE, ".dockerignore": "private.py", **files}) == ("hook",)


@pytest.mark.parametrize(
    "source",
    ['open("/home/ana/merger.csv")', 'PASSWORD = "/correct-horse"', 'abspath("clients/acme")', 'install("/opt/acme")'],
)
def test_other_strings_of_the_private_sources_give_no_word(source):
    assert words_in_runner({"Dockerfile": BASE, "app.py": source, "app/clients/acme.js": ""}) == ()


def test_declared_routes_outlast_other_paths():
    paths = "\n".join(f'name == "/file{number}"' for number in range(2 * WORDS_MAX))
    words = words_in_runner({"Dockerfile": BASE, "a.py": paths, "z/z.py": '@app.get("/quote")'})
    assert ("quote" in words, len(words)) == (True, WORDS_MAX)
