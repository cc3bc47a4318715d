"""The monitoring guide's Prometheus rules, on the series that a node exports."""

import json
import re
import subprocess

import pytest
from msgspec.structs import replace

from idunno.coordinator.api import Attention
from idunno.features.dashboard.service.metrics import of_cluster
from idunno.gateway.protocols.common.metrics import render
from idunno.node.services.attention import KINDS
from idunno.node.services.status_report import status
from tests.cluster.harness import TOP
from tests.connectors.servers import program
from tests.support.status import record, seen


def series_of(kind):
    problem = Attention("now", "title", "why", "command", "n2", "m", kind=kind)
    text = render([], of_cluster(replace(status(seen(record(1))), attention=[problem]))).decode()
    return re.search(r"^idunno_problem\S+", text, re.MULTILINE)[0]


def case(series, firing):
    """`firing`: the number of alerts, by minute."""
    return {
        "interval": "1m",
        "input_series": [
            {"series": name, "values": values} for name, values in ({"idunno_node_answers": "1x20"} | series).items()
        ],
        "promql_expr_test": [
            {
                "expr": 'count(ALERTS{alertstate="firing"}) or vector(0)',
                "eval_time": f"{minute}m",
                "exp_samples": [{"labels": "{}", "value": count}],
            }
            for minute, count in firing.items()
        ],
    }


@pytest.mark.slow
def test_each_problem_fires_one_alert_and_routine_fires_none(tmp_path):
    guide = (TOP / "docs/guides/monitoring.md").read_text()
    (tmp_path / "rules.yml").write_text(re.search(r"```yaml\n(groups:.*?)```", guide, re.DOTALL)[1])
    requests = {
        'idunno_requests_total{model="m",code="ok"}': "0+80x20",
        'idunno_requests_total{model="m",code="model-failed"}': "0+20x20",
    }
    cases = [
        *(case({series_of(kind): "1x10 stale"}, {8: 1, 12: 0}) for kind in KINDS),
        case({series_of("node-stopped"): "1x3 stale"}, {3: 0, 8: 0}),
        case(requests | {'idunno_request_faults_total{model="m"}': "0x20"}, {15: 0}),
        case(requests | {'idunno_request_faults_total{model="m"}': "0+20x20"}, {15: 1}),
        case({"idunno_node_answers": "1x5 stale"}, {4: 0, 10: 1}),
    ]
    (tmp_path / "cases.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": cases}))
    command = [program("promtool"), "test", "rules", "cases.yml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_reference_has_each_kind():
    page = (TOP / "docs/reference/problems.md").read_text()
    assert set(re.findall(r"^\| `([a-z-]+)` \|", page, re.MULTILINE)) == set(KINDS)
