"""The sending process, against servers on loopback."""

import email.policy
import json
import socket
import sys

import msgspec
import pytest
from msgspec.structs import replace

from idunno.features.notify import main
from idunno.features.notify.core import messages, outbox
from idunno.features.notify.service import process
from tests.integration.features.notify.servers import Mail, serving

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
MESSAGE = messages.message("cluster", "n1", [outbox.QUORUM])
CLOSED, SOON = replace(outbox.QUORUM, state="closed"), replace(outbox.QUORUM, key="other", level="soon", title="@all")


async def test_a_message_is_a_post_and_a_heartbeat_a_get():
    with serving() as (address, received):
        assert await process.deliver(f"http://a:b%40@{address}/204", MESSAGE) == ""
        assert await process.deliver(f"http://{address}/200", None) == ""
    assert [one.command for one in received] == ["POST", "GET"]
    assert received[0].headers["Authorization"] == "Basic YTpiQA=="
    assert json.loads(received[0].body)["events"][0]["kind"] == "no-quorum"


@pytest.mark.parametrize(
    "url", ["http://{}/token/302", "http://{}/token/500", "http://{}/token/garbage", "https://{}/token"]
)
async def test_no_error_quotes_the_url_and_no_redirect_is_followed(url):
    with serving() as (address, received):
        error = await process.deliver(url.format(address), MESSAGE)
    assert error
    assert "token" not in error
    assert len(received) <= 1


async def test_a_silent_server_meets_the_deadline(monkeypatch):
    monkeypatch.setattr(process, "DELIVER_S", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert "no response" in await process.deliver(f"http://127.0.0.1:{server.getsockname()[1]}/", MESSAGE)


@pytest.mark.parametrize(("no_proxy", "counts"), [("", (0, 1)), ("127.0.0.1", (1, 0))])
async def test_the_proxy_variables_apply(monkeypatch, no_proxy, counts):
    with serving() as (address, direct), serving() as (proxy, proxied):
        monkeypatch.setenv("http_proxy", f"http://{proxy}")
        monkeypatch.setenv("no_proxy", no_proxy)
        assert await process.deliver(f"http://{address}/200", MESSAGE) == ""
    assert (len(direct), len(proxied)) == counts


def test_only_discord_gets_its_own_user_agent():
    assert main.user_agent("discord.com").startswith("DiscordBot (")
    assert main.user_agent("notdiscord.com") == "idunno"


@pytest.mark.parametrize(
    ("events", "kind", "title"),
    [
        ([SOON, outbox.QUORUM], "failure", "PROBLEM: A node cannot reach a quorum, and 1 more"),
        ([CLOSED, SOON], "warning", "PROBLEM: (at)all"),
        ([outbox.QUORUM, CLOSED], "success", "RESOLVED: A node"),
        ([outbox.TEST], "info", "TEST"),
    ],
)
def test_apprise_gets_the_most_urgent_event_as_type_and_title(events, kind, title):
    pytest.importorskip("apprise")
    message = json.loads(msgspec.json.encode(messages.message("cluster", "n1", events)))
    with serving() as (address, received):
        assert main.deliver(f"json://{address}/200", message) == ""
    sent = json.loads(received[0].body)
    assert sent["type"] == kind
    assert sent["title"].startswith(title)


def test_a_pagers_incident_keeps_its_title_and_closes_with_the_last_problem(monkeypatch):
    sent = []
    apprise = pytest.importorskip("apprise")
    monkeypatch.setattr(apprise.Apprise, "notify", lambda _, body, title, kind, **options: sent.append((title, kind)))
    for event, still_open in [(outbox.QUORUM, 2), (CLOSED, 1), (CLOSED, 0)]:
        message = msgspec.to_builtins(messages.message("c", "n1", [event], 0, still_open))
        main.deliver("goalert://127.0.0.1/00000000-0000-4000-8000-000000000000", message)
    assert sent == [("idunno cluster c", kind) for kind in ("failure", "info", "success")]


def test_a_missing_apprise_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "apprise", None)
    assert "idunno[notify]" in main.deliver("unknown://token", None)


async def test_apprise_checks_urls_sends_mail_and_follows_no_redirect():
    pytest.importorskip("apprise")
    assert await process.deliver("unknown://token", None)
    with serving(Mail) as (address, received):
        for message in (None, MESSAGE):
            assert await process.deliver(f"mailto://{address}?from=a@example.com&to=b@example.com", message) == ""
    (mail,) = (email.message_from_bytes(one, policy=email.policy.default) for one in received)
    assert "quorum" in mail.get_body().get_content()
    assert mail["Subject"] == "PROBLEM: A node cannot reach a quorum (idunno cluster cluster)"
    with serving() as (address, received):
        assert await process.deliver(f"json://{address}/307", MESSAGE)
    assert len(received) == 1
