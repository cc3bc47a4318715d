"""Web requests from the inference service to real processes: here, over a link, and relayed."""

import asyncio
import os
import signal

import pytest

from idunno.base.errors import ConnectionLost, DeadlineExceeded, Exhausted, ModelFailed, NotReady
from idunno.gateway.channels import outbound
from idunno.gateway.channels.web_steps import WebSteps
from idunno.gateway.control.messages import ChannelFree, Demands, Predicted
from idunno.gateway.inference.core.request import Body, Stopping
from idunno.gateway.inference.core.web_calls import AppLost
from idunno.models.hosted.web import BODY_BYTES_MAX, REQUESTS_MAX
from idunno.runner.web.server import HUNG_MAX
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.child import exchange, hold
from idunno.worker.child.factory import ChildFactory
from idunno.worker.core.cores import Cores
from idunno.worker.processes.warm_runners import WarmRunners
from tests.integration.gateway.web_site import WAIT, send_row, served
from tests.support.worker import load_and_end, lone_starter, until
from tests.unit.gateway.fake_replicas import Request, has_replica, invite

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_runners")]
every_way = pytest.mark.parametrize("way", ["local", "link", "relay"])


@every_way
async def test_requests_overlap_with_each_other_and_with_rows(tmp_path, way):
    async with served(tmp_path, way) as site:
        row = Request()
        row.content = Body(b"[%b]" % WAIT, "json")
        site.here.dispatcher.submit(row)
        slow = [site.post("/", WAIT) for _ in range(300)]
        await site.notes(lambda notes: notes.count("/") == 300 and "/predict" in notes)
        fast = await site.post("/", bytes(range(256)))
        assert (fast.status, fast.body, fast.has_streamed) == (200, bytes(range(256)), False)
        assert not any(one.finished for one in (row, *slow))
        site.post("/open")
        assert [(await one).body for one in slow] == [WAIT] * 300
        await row.ended()
        assert row.answer.values == (WAIT,)
        large = os.urandom(1024) * (BODY_BYTES_MAX // 1024)
        assert (await site.post("/", large)).body == large
        assert not site.service.calls.open


@every_way
async def test_a_stream_follows_its_client(tmp_path, way):
    async with served(tmp_path, way) as site:
        stream = site.post("/chunks", b"100")
        stream.has_room = False
        await until(lambda: stream.body)
        assert max([len(await site.notes()) for _ in range(20)]) < 10
        stream.has_room = True
        stream.resume()
        site.here.dispatcher.outbound.retain_nodes(())  # a poll is lost with its link
        assert (await stream).body == b"".join(bytes([number]) * 100_000 for number in range(100))
        assert stream.error is None

        broken = await site.post("/broken", b"2")
        assert (len(broken.body), type(broken.error)) == (200_000, ModelFailed)

        site.post("/listen", b"")
        quiet = site.post("/listen", b"with a head")
        await until(lambda: quiet.status)
        for call in list(site.service.calls.open):
            call.request.cancel()
        await site.notes(lambda notes: notes.count("http.disconnect") == 2)
        await until(lambda: not site.there.dispatcher.is_busy)


@every_way
async def test_after_a_death_only_the_declared_route_and_unread_requests_are_sent_again(tmp_path, way):
    async with served(tmp_path, way) as site:
        declared, other = site.post("/predict", WAIT), site.post("/insert", WAIT)
        await site.notes(lambda notes: "/insert" in notes)
        blocking, doomed = site.post("/block"), site.runner
        await until(lambda: "blocked" in site.printed)
        unread = site.post("/unread")
        await site.start()
        os.kill(doomed.pid, signal.SIGKILL)
        assert [type((await one).error) for one in (other, blocking)] == [AppLost] * 2
        site.post("/open")
        assert [(await one).status for one in (declared, unread)] == [200, 200]
        assert set(await site.notes()) == {"/predict", "/unread", "/open"}


@every_way
@pytest.mark.parametrize("is_polled", [False, True])
async def test_a_process_that_stops_with_open_requests_leaves_the_same_ones_to_another(tmp_path, way, is_polled):
    async with served(tmp_path, way) as site:
        await site.post("/slow-shutdown")
        declared, other, doomed = site.post("/predict", WAIT), site.post("/insert", WAIT), site.runner
        await site.notes(lambda notes: "/insert" in notes and (declared.trip or not is_polled))
        closing = asyncio.create_task(doomed.close())
        assert isinstance((await other).error, ModelFailed)
        await until(lambda: "lifespan.shutdown" in site.printed)
        late = site.post("/late")
        await site.start()
        os.kill(doomed.pid, signal.SIGKILL)
        await closing
        site.post("/open")
        assert [(await one).status for one in (declared, late)] == [200, 200]
        assert set(await site.notes()) == {"/predict", "/late", "/open"}


async def test_a_lost_link_repeats_only_the_declared_route_and_a_silent_one_fails_nothing(tmp_path):
    async with served(tmp_path, "link") as site:
        declared, other = site.post("/predict"), site.post("/insert")
        await asyncio.sleep(0)
        site.here.dispatcher.outbound.retain_nodes(())
        assert ((await declared).status, type((await other).error)) == (200, AppLost)

        await invite(site.here, site.there)
        await until(lambda: has_replica(site.here))
        patient, link = site.post("/patient"), site.here.dispatcher.outbound.link_to("n2")
        await asyncio.sleep(0)
        for _ in range(2 * outbound.PINGS_MAX):
            link._ping()
        assert not has_replica(site.here)
        assert (await patient).status == 200
        assert (await site.notes()).count("/patient") == 1
        await until(lambda: link.is_closed)


async def test_a_slow_request_to_the_declared_route_does_not_wait_for_a_node_whose_link_is_lost(tmp_path):
    async with served(tmp_path, "link") as site:
        declared, other = site.post("/predict", WAIT), site.post("/insert", WAIT)
        await until(lambda: declared.trip and other.trip)  # they are polled
        site.here.dispatcher.outbound.retain_nodes(())
        assert (await site.notes(lambda notes: notes.count("/predict") == 2)).count("/insert") == 1
        site.post("/open")
        assert [(await one).status for one in (declared, other)] == [200, 200]


async def test_a_refusal_counts_only_if_it_says_that_the_request_was_not_sent(tmp_path):
    async with served(tmp_path, "relay") as site:
        for error in (NotReady, Exhausted, ConnectionLost, Stopping):
            for path, is_unsent, status in (("/insert", False, 0), ("/insert", True, 200), ("/predict", False, 200)):
                site.faults.append(Predicted(0, code=error.code, is_unsent=is_unsent))
                assert (await site.post(path)).status == status
        cut = site.post("/cut", WAIT)
        await site.notes(lambda notes: "/cut" in notes)
        site.service.calls.fail_all(Stopping("a proxy would repeat this"))
        assert type(cut.error) is AppLost


async def test_a_hung_request_ends_alone_and_a_blocked_loop_with_its_process(tmp_path):
    async with served(tmp_path, toml="timeout = 1") as site:
        quiet = site.post("/listen", b"with a head")
        assert type((await site.post("/", WAIT)).error) is DeadlineExceeded
        await until(lambda: any("gate.wait()" in line for line in site.printed))
        assert (await site.post("/")).status == 200
        assert not quiet.finished
        assert "within 1 s" in str((await site.post("/block")).error)
        assert (await quiet).error

        await site.start(toml="timeout = 1")
        for _ in range(HUNG_MAX):
            site.post("/", WAIT)
        await until(lambda: not site.runner.alive)


async def test_open_requests_are_bounded_and_waiting_is_no_load(tmp_path):
    async with served(tmp_path) as site:
        waiting = [site.post("/listen", b"with a head") for _ in range(REQUESTS_MAX)]
        assert type((await site.post("/")).error) is Exhausted
        await until(lambda: all(one.status for one in waiting))
        assert type((await site.post("/")).error) is Exhausted
        site.to_node.clear()
        await until(lambda: sum(type(one) is Demands for one in site.to_node) >= 2)
        assert site.to_node[-1].demands[0].calls_us < 300_000


async def test_a_draining_process_finishes_its_background_tasks_and_its_lifespan(tmp_path):
    async with served(tmp_path) as site:
        assert (await site.post("/background")).status == 200
        site.here.dispatcher.drain_channel(site.channel.number)
        await until(lambda: ChannelFree(site.channel.number) in site.to_node)
        await site.runner.close()
        assert site.printed[-2:] == ["background", "lifespan.shutdown"]


async def test_the_errors_of_an_app_are_passed_on_and_lock_nobody_out(tmp_path):
    async with served(tmp_path) as site:
        for status in [500] * 20 + [422, 200]:
            assert (await site.post("/predict", b"%d" % status)).status == status
        stats = site.service.endpoint("m").stats
        assert (stats.failed, stats.answered) == (20, 2)


@pytest.mark.parametrize(("percent", "route", "compared"), [(0, "/predict", 4), (50, "/predict", 2), (0, "", 0)])
async def test_only_rows_of_the_declared_route_are_sampled_tracked_and_shadowed(tmp_path, percent, route, compared):
    async with served(tmp_path) as site:
        stable, kept = site.channel, []
        await site.start(2, route, rollout=(2, percent), has_rule=True, is_tracked=True)
        site.service.kept.add = lambda model, entries, *_: kept.extend(entries)
        for path, body in [("/insert", b'"private"')] * 4 + [("/predict", b'{"x":\n [1.5]}')] * 4:
            assert (await site.post(path, body, [(b"authorization", b"private")])).body == body
        plan = site.service.endpoint("m").plan
        new = [*plan.stages[0].serving, *plan.stages[0].shadows][-1].stats
        await until(lambda: not site.here.dispatcher.is_busy)
        assert (new.compared, new.different, new.failed) == (compared, 0, 0)
        assert plan.pairs.take().total >= compared
        assert [entry[3] for entry in kept if not entry[2]] == [(b'{"x":[1.5]}',)] * 4
        recorded = bytes(stable.replay._page)
        assert b'[{"x": [1.5]}]' in recorded
        assert b"private" not in recorded


async def test_model_toml_limits_the_processes(tmp_path):
    async with served(tmp_path, toml="processes = 1"):
        runners = WarmRunners(ChildFactory(Sandboxes(str(tmp_path / "node"))), is_on=False)
        version, starter = lone_starter(Assignment("m", 1, "web", []), runners, Cores(4, 1), tmp_path / "v1")
        await load_and_end(version, starter)
        assert version.threads.processes_max(0) == 1


async def test_responses_that_are_read_in_groups_all_arrive_and_so_does_a_death(tmp_path, monkeypatch):
    monkeypatch.setattr(WebSteps, "gather_s", lambda _: 0.005)
    async with served(tmp_path) as site:
        cut, *others = site.post("/", WAIT), *(site.post("/", b"%d" % number) for number in range(20))
        assert [int((await one).body) for one in others] == list(range(20))
        os.kill(site.runner.pid, signal.SIGKILL)
        assert type((await cut).error) is AppLost


@every_way
async def test_requests_and_rows_wait_for_a_hold_which_waits_for_no_event_stream(tmp_path, way):
    async with served(tmp_path, way) as site:
        events = site.post("/events", b"generator")
        await until(lambda: events.status)
        async with site.runner.between_requests() as is_at_rest:
            assert is_at_rest
            request, row = site.post("/"), send_row(site, b"{}")
            await until(lambda: request.finished or request.operation.pin)
            assert (request.finished, row.finished) == (False, False)
        await row.ended()
        assert ((await request).status, row.answer.values, events.finished) == (200, (b"{}",), False)
        events.cancel()


async def test_a_hold_waits_for_the_work_after_a_response_also_beside_an_event_stream(tmp_path):
    async with served(tmp_path) as site:
        events = site.post("/events")
        await until(lambda: events.status)
        for path in ("/background", "/thread", "/task"):
            await site.post(path)
            async with site.runner.between_requests() as is_at_rest:
                assert is_at_rest
            assert (await site.notes())[-2:] == [path, "saved"]
        events.cancel()


@pytest.mark.parametrize("is_row", [False, True])
async def test_a_hold_gives_up_on_a_long_request_and_ends_when_cancelled(tmp_path, monkeypatch, is_row):
    async with served(tmp_path) as site:
        long = send_row(site, WAIT) if is_row else site.post("/", WAIT)
        before = len(await site.notes(lambda notes: notes))
        monkeypatch.setattr(hold, "FINISH_S", 0.3)
        async with site.runner.between_requests() as is_at_rest:
            assert not is_at_rest
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0), site.runner.between_requests():
                pass
        assert len(await site.notes()) == before
        await site.post("/open")
        await until(lambda: long.finished)


async def test_a_task_that_is_cancelled_during_a_hold_kills_no_process(tmp_path, monkeypatch):
    monkeypatch.setattr(exchange, "STOP_S", 0)
    async with served(tmp_path, toml="timeout = 1") as site:
        async with site.runner.between_requests():
            task = asyncio.create_task(site.runner.answer(b"[{}]", "json", timeout_s=30))
            await until(lambda: site.runner._process.state == "busy")
            task.cancel()
            await asyncio.wait([task], timeout=1.5)
        await asyncio.wait([task])
        assert site.runner.alive


async def test_held_time_is_no_timeout(tmp_path):
    async with served(tmp_path, toml="timeout = 1") as site:
        async with site.runner.between_requests():
            request = site.post("/")
            task = asyncio.create_task(site.runner.answer(b"[{}]", "json", timeout_s=1))
            assert not (await asyncio.wait([task], timeout=1.5))[0]
        assert ((await request).status, (await task).outputs) == (200, b"{}\n")
