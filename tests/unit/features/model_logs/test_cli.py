"""How much of a log the command reads."""

from types import SimpleNamespace

from idunno.features.model_logs import cli
from idunno.features.model_logs.api import ModelLog, ModelLogLine


class EndlessLog:
    """Its newest line is the third at first, but there is always another page."""

    async def model_logs(self, model, *, after=None, oldest_first=False):
        at = after.get("n", 0) + 1 if oldest_first else 3
        return ModelLog([ModelLogLine(f"{at:04}", "n", 1, 7, "text")], {"n": at}, has_more=oldest_first)


async def test_it_ends_although_the_model_keeps_printing(capsys, monkeypatch):
    monkeypatch.setattr(cli, "settings", lambda: SimpleNamespace(json=False))
    await cli.show_model_log(EndlessLog(), "m", follow=False)
    assert [line[:4] for line in capsys.readouterr().out.splitlines()] == ["0001", "0002", "0003", "0004"]
