"""Three nodes with two mock cards each serve under load, through rollouts and faults. The driver
records any second process on a card."""

from __future__ import annotations

import http.client
import json
import threading
from collections import Counter
from contextlib import closing, contextmanager

import pytest

from tests.cluster.harness import until
from tests.containers.drill.machines import CLUSTER, FILES, Machine, Process
from tests.containers.gpus.machine import FIRST_HTTP_PORT, SCORE, gpu_machine, refusals, save_app, start_nodes

NODES = ("n1", "n2", "n3")
WAIT_S = 180


class Site:
    """Its clients never retry. Each counts the versions that answer, and the statuses of errors."""

    def __init__(self, machine: Machine, engine) -> None:
        self.machine, self._engine = machine, engine
        self.answers: dict[str, Counter] = {}
        self.dead: set[str] = set()
        self._ended, self._threads = threading.Event(), []

    def deploy(self, model: str, version: int, *options: object) -> dict:
        if not (archive := self.machine.files / f"{version}.tar").exists():
            save_app(self._engine, version, archive)
        return self.machine.idunno("deploy", model, f"image:{FILES}/{version}.tar", "--route", SCORE, *options)

    def send_requests(self, model: str) -> None:
        self.answers[model] = Counter()
        for node in NODES:
            self._threads.append(threading.Thread(target=self._send, args=(model, node)))
            self._threads[-1].start()

    def close(self) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def errors(self, model: str) -> dict:
        return {what: count for what, count in self.answers[model].copy().items() if isinstance(what, str)}

    def answers_again(self, model: str, version: int) -> None:
        count = self.answers[model][version]
        until(lambda: self.answers[model][version] > count + 10, f"answers of {model} {version}", timeout_s=WAIT_S)

    def model(self, model: str) -> dict:
        return next(row for row in self.machine.idunno("models") if row["model"] == model)

    def settle(self, model: str, count: int) -> None:
        def states() -> list[str]:
            return [one["state"] for one in self.model(model)["replicas"]]

        until(lambda: states() == ["ready"] * count, f"{count} replicas of {model}", timeout_s=WAIT_S)

    def servers(self, version: int) -> list[Process]:
        """The first process of each container of this image."""
        processes = self.machine.processes()
        servers = {one.pid: one for one in processes if one.command.startswith("httpd")}
        return [one for one in servers.values() if one.parent not in servers and self._version_of(one) == version]

    @contextmanager
    def without(self, node: str):
        self.dead.add(node)
        self.machine.sudo("sh", "-c", f"kill -9 $(cat {CLUSTER}/{node}/node.pid)")
        yield
        self.machine.idunno("up")
        self.dead.remove(node)

    def _version_of(self, process: Process) -> int:
        try:
            return int(self.machine.path(f"/proc/{process.pid}/root/version").read_text())
        except OSError:  # it has just ended
            return 0

    def _send(self, model: str, node: str) -> None:
        self.machine.join_network()
        while not self._ended.wait(0.15):
            was_dead, answer = node in self.dead, _score(model, FIRST_HTTP_PORT + NODES.index(node))
            if not was_dead and node not in self.dead:
                self.answers[model][answer] += 1


def _score(model: str, port: int) -> int | str:
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
            connection.request("POST", f"/web/{model}{SCORE}", "{}", {"Content-Type": "application/json"})
            response = connection.getresponse()
            return json.load(response)["version"] if response.status == 200 else f"status {response.status}"
    except (OSError, http.client.HTTPException) as error:
        return repr(error)


def test_a_full_machine_refuses_a_deploy_and_restarts_the_old_version_after_a_failure(engine, tmp_path):
    with gpu_machine(tmp_path, cards=1) as machine, closing(Site(machine, engine)) as site:
        start_nodes(machine, 1, cards_each=1)
        site.deploy("app", 1, "--device", "gpu")
        with pytest.raises(AssertionError, match="GPU 0 of n1: app version 1"):
            site.deploy("other", 1, "--device", "gpu")
        with pytest.raises(AssertionError, match=r"(?s)outage.*the weights do not fit"):
            site.deploy("app", 2, "--env", "BROKEN=1")
        site.settle("app", 1)
        assert len(site.servers(1)) == 1
        site.deploy("app", 2)
        assert (len(site.servers(1)), len(site.servers(2)), refusals(machine)) == (0, 1, [])


def test_no_card_is_given_twice_and_no_other_deployment_is_disturbed(engine, tmp_path):
    with gpu_machine(tmp_path, cards=6) as machine, closing(Site(machine, engine)) as site:
        start_nodes(machine, 3, cards_each=2)
        site.deploy("other", 9, "--device", "gpu")
        site.deploy("app", 1, "--device", "gpu", "--workers", 5, "--env", "LOAD_S=1")
        bystander, [home] = site.servers(9), site.model("other")["workers"]
        site.send_requests("other")
        site.send_requests("app")

        with pytest.raises(AssertionError, match="other version 1"):
            site.deploy("third", 1, "--device", "gpu")
        site.deploy("app", 2, "--workers", 5, "--env", "LOAD_S=1")
        assert (len(site.servers(1)), len(site.servers(2))) == (0, 5)
        with pytest.raises(AssertionError, match="the weights do not fit"):
            site.deploy("app", 3, "--workers", 5, "--env", "BROKEN=1")
        site.settle("app", 5)
        site.deploy("app", 4, "--workers", 4)
        machine.idunno("config", "app", "--env", "MODE=fast")
        site.answers_again("app", 4)
        assert site.errors("app") == {}

        victim = site.servers(4)[0]
        machine.kill(victim)
        until(lambda: len(set(site.servers(4)) - {victim}) == 4, "a new container", timeout_s=WAIT_S)
        site.settle("app", 4)

        worker = next(node for node in NODES if node != home)
        with site.without(worker):  # one replica moves to the free card, and one finds none
            until(lambda: len(site.servers(4)) == 3, "a moved replica", timeout_s=WAIT_S)
            until(lambda: "no GPU is free" in site.model("app")["reason"], "the reason", timeout_s=WAIT_S)
            assert "No GPU is free for app" in str(machine.idunno("status"))
            site.answers_again("app", 4)
        site.settle("app", 4)
        assert site.servers(9) == bystander
        assert site.errors("other") == {}

        leader = next(member["name"] for member in machine.idunno("members") if member["role"] == "scheduler")
        with site.without(leader):
            site.answers_again("app", 4)
        site.settle("app", 4)
        site.settle("other", 1)
        site.answers_again("other", 9)
        assert leader == home or (site.servers(9), site.errors("other")) == (bystander, {})
        assert site.errors("app") == {}
        assert refusals(machine) == []
