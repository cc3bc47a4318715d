# The pages of the dashboard, with synthetic clusters behind them.
from __future__ import annotations

import json
import threading
from pathlib import Path

import pytest

from tests.browser.scenes import MARKUP, SCENES
from tests.browser.stand_in import StandIn

VIEWS = ("now", "machines", "models", "work", "requests", "datasets", "audit")


@pytest.fixture
def node(page):
    server = StandIn()
    threading.Thread(target=server.serve_forever, args=(0.02,)).start()
    yield server
    page.open("about:blank", "body")
    server.is_gone.set()
    server.shutdown()
    server.server_close()


def show(page, node, scene, view="now"):
    node.scene = SCENES[scene]
    page.open(f"{node.url}/?{scene}#/{view}")


def test_with_two_nodes_dead_it_advises_their_restart_and_not_their_removal(page, node):
    show(page, node, "two-dead")
    assert (page.text(".issue h2 + p"), page.text(".issue h2 + p code")) == ("Run up.", "up")
    page.go("machines")
    page.shows("60 blocks lack a copy. To restore them, restart n2, n4. idunno repair", ".copies")
    page.shows("40 copies unreachable", "tbody")
    assert "idunno remove" not in page.text("main")  # users copy commands without reading


def test_it_shows_what_sleeps_or_is_stopped_and_asks_before_a_stop(page, node):
    show(page, node, "hundred")
    page.shows("asleep, wakes in 3.0 s", ".apps")
    for model, text in (("topic", "data outside a volume"), ("model-7", "15 min")):
        page.open(f"{node.url}/?{model}#/models/{model}", "aside .sleep")
        page.shows(text, "aside .sleep")
    page.click("[name=stop]")
    page.shows("Stop model-7?", "dialog[open]")
    assert node.posted_to == []
    page.click("dialog .main")
    page.shows("Stopped", "aside [role=status]")
    page.open(f"{node.url}/?stopped#/models/model-8", "[name=start]")
    page.shows("stopped", "aside .state")
    assert "failing" not in page.text(".title")
    page.click("[name=start]")
    page.shows("Started", "aside [role=status]")
    assert [path.rstrip("?") for path in node.posted_to] == ["/api/stop/model-7", "/api/start/model-8"]


@pytest.mark.lengthy
def test_each_view_of_each_scene_fits_a_desk_and_a_phone(page, node):
    headings = {}
    for scene in sorted(SCENES.keys() - {"markup"}):
        show(page, node, scene)
        for width in (1280, 360):
            page.resize(width)
            for view in VIEWS:
                page.go(view)
                headings[scene, view] = page.text("main h1, main .empty h2")
                page.wait(f"document.documentElement.scrollWidth <= innerWidth /* {scene}, {view}, {width} */")
        if scene == "calm":
            page.go("work")
            page.shows("Lag 1,400", ".streams")
            page.go("machines")
            page.shows("rack=a, ssd", ".details")
            page.shows("card of n", ".details")
            for text in ("version 3", "version 1 (8.6 GB)", "(loaded)", "79 GB of 86 GB", "93 %"):
                page.shows(text, ".gpus")
    assert [headings["calm", view] for view in VIEWS] == [
        *("Nothing needs attention.", "5 machines", "3 models", "2 jobs running", "Recent requests"),
        "1 run in progress",
        "Audit log",
    ]
    assert [headings["two-dead", view] for view in VIEWS[:2]] == ["Two issues need attention.", "3 of 5 machines"]
    assert [headings["nothing-deployed", view] for view in VIEWS[2:]] == [
        "No model yet",
        "No job yet",
        "No request yet",
        "No dataset run yet",
        "Audit log",
    ]
    assert (headings["many", "models"], headings["hundred", "machines"]) == ("200 models", "100 machines")
    assert headings["not-signed-in", "work"] == headings["not-signed-in", "requests"] == "Sign in"


def test_what_users_have_written_stays_text(page, node, tmp_path):
    show(page, node, "markup")
    for view in VIEWS:
        page.go(view)
        page.shows(MARKUP)
        assert page.run("document.images.length") == 0, view
    page.go("work")
    page.shows(MARKUP, ".trainings")
    page.go("requests")
    page.fill(".logs input", "fail")
    page.click(".logs .main")
    assert (page.text(".lines mark"), page.text(".lines code")) == ("fail", f"worker: attempt failed{MARKUP}")
    page.go("models")
    page.click("a.name[href*=iris]")
    page.shows(f"petal length{MARKUP}", ".drift .how")
    page.click(".cells button")
    assert page.text(".result b") == f"cat{MARKUP}"
    (file := tmp_path / f"{MARKUP}.onnx").write_bytes(b"model")
    page.drop(file)
    assert page.text("dialog[open] h2") == f"Deploy {MARKUP}.onnx"
    assert page.run("document.images.length") == 0
    page.drop(file, Path(__file__))
    page.shows("A new model, 2 files", "dialog[open]")


def test_dataset_runs_show_progress_and_failed_files_beside_schedules_and_have_no_download(page, node):
    show(page, node, "calm", "work")
    page.shows("s3://lake/scores/", ".job.failed")
    assert page.text(".job.success .downloads")
    assert not page.run("document.querySelector('.job.failed .downloads')")
    page.click(".job.failed a")
    for text in ("s3://lake/warehouse/", "of 48 files (1,200 unchanged)", "96,000 rows, 700 rows/s", "60 s left"):
        page.shows(text, ".runs .running")
    for text in ("3 failed files", "day=7/part-3.csv: column age is not a number", "2 more: idunno results d3d3d3d3"):
        page.shows(text, ".runs .failed")
    page.shows("(in b.csv and 1 more)", ".runs .failed")
    for text in ("0 2 * * * Europe/Berlin", "failed 40 min ago", "next in 20 min", "idunno schedule resume old"):
        page.shows(text, ".schedules")
    before = page.run("document.querySelector('.runs .running').textContent")
    page.wait(f"document.querySelector('.runs .running').textContent !== {json.dumps(before)}")


def test_a_row_is_checked_and_sent_as_it_was_typed_while_stats_move(page, node):
    show(page, node, "calm", "models/iris")
    page.fill(".cells input", "six")
    page.click(".cells button")
    assert "sepal length: “six” is not a number" in page.text(".answer .bad")
    page.fill(".cells input", "+012345678901234567891")
    page.run("window.row = document.querySelector('tbody tr'), window.before = row.textContent")
    page.wait("row.isConnected && row.textContent !== before")
    page.click(".cells button")
    assert page.text(".result b") == str(2**53 + 1)
    page.go("models/topic")
    page.fill(".words textarea", 'say "hi"')
    page.click(".words button")
    page.text(".result")
    row, text = map(json.loads, node.posted)
    assert (row["sepal length"], text) == (12345678901234567891, ['say "hi"'])
    assert (row["sepal width"], row["petal width"]) == (3, 0)  # a value that the model knows, if there is one


def test_a_chat_keeps_its_turns_shows_text_as_text_and_reports_a_broken_stream(page, node):
    show(page, node, "hundred", "models/model-3")
    page.fill(".chat textarea", "hi")
    page.click(".chat .main")
    assert "2 tokens" in page.text(".chat .assistant .quiet")
    assert page.text(".chat .assistant p") == "<b>Héllo</b>"
    page.text(".chat .more")
    page.fill(".chat textarea", "break")
    page.click(".chat .main")
    assert page.text(".chat .bad")
    assert [one["content"] for one in json.loads(node.posted[-1])["messages"]] == ["hi", "<b>Héllo</b>", "break"]


def test_a_dropped_recording_is_transcribed_and_not_deployed(page, node):
    show(page, node, "hundred", "models/model-4")
    page.text(".try .image")
    page.run("""
        const transfer = new DataTransfer()
        transfer.items.add(new File(['RIFF'], 'a.wav', { type: 'audio/wav' }))
        dispatchEvent(new DragEvent('drop', { dataTransfer: transfer }))
    """)
    page.text(".result")
    assert node.posted == [b"RIFF"]


def test_the_keyboard_changes_views_and_reads_a_chart(page, node):
    show(page, node, "calm", "requests")
    page.key("/", 191)
    page.call("Input.insertText", text="([")
    page.click(".logs .main")
    assert "not a pattern" in page.text(".logs .bad")
    page.run("document.activeElement.blur()")
    page.key("1", 49)
    page.wait("document.querySelector('.day input')")
    page.run("document.querySelector('.day input').focus()")
    page.key("Home", 36)
    first = page.run("document.querySelector('.day input').ariaValueText")
    page.key("ArrowRight", 39)
    page.wait(f"document.querySelector('.day input').ariaValueText !== {json.dumps(first)}")
    assert page.text(".stats .note").startswith("at ")


def test_a_models_log_grows_as_text_and_a_stranger_has_neither_log_nor_buttons(page, node):
    show(page, node, "markup", "models")
    page.click("a.name[href*=iris]")
    page.shows(f"line 1{MARKUP}line 2{MARKUP}", ".printed")
    assert page.run("document.images.length") == 0
    show(page, node, "not-signed-in", "models/iris")
    page.shows("215 MB", ".health")
    assert not page.run("document.querySelectorAll('.health button, .printed').length")


def test_an_apps_page_folds_long_tables_names_missing_nodes_and_fits_a_phone(page, node):
    show(page, node, "many", "models/model-7")
    page.shows("responds 503", ".processes")
    page.shows("n4", ".lacks")
    assert page.run("document.querySelectorAll('.routes tbody tr').length") == 15
    page.click(".routes .more")
    page.wait("document.querySelectorAll('.routes tbody tr').length === 20")
    page.click(".operation > .periods button + button")
    page.wait("document.querySelector('.day input').max === '143'")
    page.resize(360)
    page.wait("document.documentElement.scrollWidth <= innerWidth")


def test_the_charts_of_15_minutes_name_the_nodes_that_they_lack(page, node):
    show(page, node, "two-dead")
    page.click(".periods button")
    page.shows("n2, n4", ".periods")
    assert page.run("document.querySelector('.day input').max") == "89"


def test_the_page_says_so_while_its_node_is_gone(page, node):
    show(page, node, "calm")
    node.is_gone.set()
    assert "No response from n1" in page.text(".lost")
    node.is_gone.clear()
    page.wait("!document.querySelector('.lost')")
