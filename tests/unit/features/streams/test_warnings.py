import logging
from types import SimpleNamespace

import msgspec

from idunno.features.streams.api import Assignment, Progress, StreamSpec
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
