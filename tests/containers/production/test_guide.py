"""The guide with a light page, and then drills. They share its cluster, and leave it serving."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.harness import until
from tests.containers.production import apps
from tests.containers.production.guide import COMMANDS, DOMAIN, Team, links_in
from tests.containers.production.site import HUB, empty_site

HOME, API, PAGE = (f"https://{label}{DOMAIN}" for label in ("", "api.", "page."))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with empty_site(tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture(scope="module")
def team(site):
    return Team(site, apps.api() | apps.light_page())


@pytest.mark.core
def test_it_takes_eight_commands_and_no_edit_restart_or_root(site, team):
    assert len(COMMANDS) <= 8
    assert all(line.startswith("idunno ") and not set(line) & set(";&|>") for line in COMMANDS)
    assert team.nodes() == team.nodes_after_join
    for server in site.servers:
        assert server.node().uid != 0
        [gateway] = [one for one in server.machine.processes() if "idunno.gateway" in one.command]
        assert f"CapPrm:\t{0:016}" in server.machine.path(f"/proc/{gateway.pid}/status").read_text()


@pytest.mark.core
@pytest.mark.parametrize("name", ["api", "page"])
def test_each_printed_link_works_from_the_laptop_and_needs_a_key(site, team, name):
    url, links = f"https://{name}.{DOMAIN}", set()
    for done in (team.result(f"deploy {name}"), site.run(f"idunno models {name}")):
        assert any(link.startswith(url) for link in links_in(done))
        links |= links_in(done)
    for link in links:
        request = link + """ --json '{"length": 1.4}'""" * link.endswith("/predict")
        team.curl(request)
        assert "401" in site.run(f"curl -fsS {request}", fails=True).stderr
    assert team.curl(f"-o /dev/null -w '%{{redirect_url}}' 'http://{name}.{DOMAIN}/a?b'") == f"{url}/a?b"


@pytest.mark.core
def test_the_page_calls_its_api_but_cannot_use_the_session_of_the_dashboard(site, team):
    [sign_in] = links_in(site.run("idunno dashboard"))
    with site.browser() as page:
        page.open(sign_in, f"main a[href^='{PAGE}']")
        [cookie] = page.call("Network.getCookies", urls=[HOME])["cookies"]
        assert cookie["name"].startswith("__Host-")
        with_proof = f"headers: {{'X-Idunno-Proof': '{page.run('localStorage.proof')}'}}"

        def can_read(url, options):
            return page.run(f"fetch('{url}', {{credentials: 'include', {options}}}).then(r => r.ok, () => false)")

        assert can_read(f"{HOME}/api/snapshot", with_proof)
        team.open(page, PAGE, "button")
        page.click("button")
        page.shows("setosa", "output")

        assert cookie["value"] not in page.run("fetch('/cgi-bin/headers').then(r => r.text())")
        for url in (f"{HOME}/api/snapshot", f"{HOME}/models", f"{PAGE}/api/snapshot"):
            assert not can_read(url, "")
            assert not can_read(url, with_proof)
        page.run(f"document.cookie = '{cookie['name']}=other; Domain={DOMAIN}; Path=/; Secure'")
        page.run(f"document.forms[0].action = '{HOME}/v2/repository/models/api/unload'; document.forms[0].submit()")
        status = page.wait(f"origin == '{HOME}' && performance.getEntriesByType('navigation')[0].responseStatus")
        assert status in (401, 403)
        page.open(HOME, f"main a[href^='{API}']")


def test_a_browser_that_lacks_the_ca_refuses_the_page(site, team):
    with site.browser(trusts_ca=False) as page:
        assert page.call("Page.navigate", url=PAGE)["errorText"] == "net::ERR_CERT_AUTHORITY_INVALID"


@pytest.mark.core
def test_a_link_reaches_nothing_but_its_target(site, team):
    def from_page(request):
        return team.curl(f"{PAGE}/cgi-bin/relay -d '{request}\n'")

    for header in ("", f"Host: {DOMAIN}", f"Host: page.{DOMAIN}", f"X-Forwarded-Host: page.{DOMAIN}"):
        assert from_page(f"http://api:8000/ {header}") == team.curl(API)
    for path in ("models", "api/snapshot", "web/page/", "../page/"):
        assert "HTTP/1.1 40" in from_page(f"http://localhost:8000/{path} Authorization: Bearer {team.key}")
    for address in ("api:80", "localhost:80", "localhost:7400", site.servers[0].address, f"{HUB}:14000"):
        assert "can't connect" in from_page(f"http://{address}/")


def test_two_ci_runs_overlap(site, team):
    commits = ("second", "third")
    with team.load(), ThreadPoolExecutor() as runners:
        errors = list(runners.map(team.push, [apps.api(commit) | apps.light_page(commit) for commit in commits]))
    assert "" in errors
    assert all("was replaced by version" in error for error in errors if error)  # the run that was overtaken
    assert json.loads(team.curl(API)) in commits
    assert any(commit in team.curl(PAGE) for commit in commits)
    assert "setosa" in site.run("""idunno predict api '{"length": 1.4}'""").stdout  # the route is kept


@pytest.mark.core
def test_a_domain_that_cannot_serve_gives_its_cause_and_the_old_one_serves_on(site, team):
    def refusal(domain):
        return site.run(f"idunno domain set {domain} --yes", fails=True).stderr.partition("error: ")[2]

    site.names.point("elsewhere.test", HUB)
    site.point("closed.test")
    site.point("refused.test")
    with team.load():
        assert "does not resolve" in refusal("missing.test")
        assert f"leads to {HUB}," in refusal("elsewhere.test")
        with site.without_port(80):
            assert "port 80" in refusal("closed.test")
        assert "forbidden by policy" in refusal("refused.test")
    assert site.json("domain show")["name"] == DOMAIN
    assert site.json("status")["attention"] == []


def test_the_leader_dies_during_an_order(site, team):
    site.run("idunno deploy page page/ --workers 3")  # requests to a dead node's only process may fail
    roles = {member["name"]: member["role"] for member in site.json("members")}
    [leader] = [server for server in site.servers if roles[server.name] == "scheduler"]
    host = f"shop.{DOMAIN}"

    def die():
        leader.cut_power()
        site.point(DOMAIN, without=leader)  # a CA tries only one of the addresses

    site.names.before[HUB, host] = die  # the CA is about to fetch the challenge
    with team.load() as load, load.without(leader):
        assert any(host in link for link in links_in(site.run(f"idunno config page --host {host}")))
        assert not site.names.before
        assert "setosa" in team.curl(f"https://{host}/cgi-bin/classify")
        load.check()
        leader.start()
    site.point(DOMAIN)
    team.curl(f"--resolve {host}:443:{leader.address} https://{host}")


def test_a_new_node_serves_with_the_same_certificates(site, team):
    def listening():
        return [node["node"] for node in site.json("domain show")["nodes"] if node["state"] == "listening"]

    with team.load() as load:
        server = team.join(site.run("idunno token new --role node").stdout)
        until(lambda: server.name in listening(), "its ports")
        load.add(server)
    assert all(serials == load.serials[server, host] for (_, host), serials in load.serials.items())
