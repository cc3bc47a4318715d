import logging
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from idunno.base.errors import Unavailable
from idunno.features.streams.api import Assignment, Progress, StreamSpec
from idunno.features.streams.main import process
from idunno.features.streams.main.process import _Warnings
from idunno.features.streams.service.run import Run

SPEC = StreamSpec(name="s", model="m", source="", target="", dead_letters="", group="g")


def test_a_warning_in_the_process_is_logged_once_by_its_node(capfd, caplog):
    progress = Progress(succeeded=3, lag=1)
    _Warnings(SimpleNamespace(progress=progress)).handle(logging.makeLogRecord({"msg": "offset reset"}))
    run = Run(SimpleNamespace(now_s=float), Assignment(spec=SPEC, attempt=1, owners=[], until_s=0), Progress())
    run._note(msgspec.json.decode(capfd.readouterr().out, type=Progress))
    assert [(one.stream, one.why) for one in caplog.records] == [("s", "offset reset")]
    assert run.progress == progress


def test_a_missing_topic_for_dead_letters_is_explained(monkeypatch):
    def producer(url):
        if url == "out.dlq":
            raise Unavailable(f"{url} does not exist")
        return SimpleNamespace(close=list)

    connector = SimpleNamespace(producer=producer)
    monkeypatch.setattr(process, "connector_for", lambda url: connector)
    assignment = Assignment(spec=replace(SPEC, target="out", dead_letters="out.dlq"), attempt=1, owners=[], until_s=0)
    with pytest.raises(Unavailable, match=r"out\.dlq does not exist; .* --dead-letters"):
        process.Process._pump(SimpleNamespace(check_lease=list, assignment=assignment))
