# Every command on a pseudo-terminal, narrow and wide, on an empty and on a busy cluster. Tables,
# progress bars, questions and the shell have code that never runs on a pipe.
#
# EMPTY and BUSY share some steps, which undo what they change, or use names with {unique}.
from __future__ import annotations

import re
import shlex
from dataclasses import dataclass

import click
import pytest

from idunno.cli.common import shell
from idunno.cli.root import cli
from tests.cluster.harness import Cluster
from tests.cluster.terminal import Terminals, screen_of

PROMPT = r"idunno>\Z"


@dataclass
class Step:
    """`shows`: a pattern that the screen must have in the end. Its named groups are values for
    later steps. `wide`: another one for 200 columns. `dialog`: patterns to wait for, each with the
    keys to type then. `table`: there is a table that fits the terminal."""

    line: str
    shows: str
    status: int = 0
    wide: str = ""
    dialog: tuple[tuple[str, str], ...] = ()
    table: bool = False


def table(line, shows, wide=""):
    return Step(line, shows, wide=wide, table=True)


def fails(line, shows):
    return Step(line, rf"(?m)^error: .*{shows}", 1)


def in_shell(line, *typed):
    """`typed`: lines, each with what it must show before the next prompt."""
    waits = [PROMPT, *(rf"(?s)idunno> {one}\n.*{PROMPT}" for one, _ in typed[:-1])]
    shows = ".*".join(rf"idunno> {one}\b(?:(?!idunno> ).)*{shown}" for one, shown in typed)
    return Step(line, f"(?s){shows}", dialog=tuple(zip(waits, (f"{one}\r" for one, _ in typed), strict=True)))


FILES = {
    "rows.csv": "text\nfirst\nsecond\n",
    "labels.csv": "request,label\n0123456789abcdef,yes\n",
    "ambiguous.txt": "a\nb\n",
    "large.bin": "x" * 50_000,
    "train.py": "print('epoch 1')\nopen('trained.py', 'w').write('def predict(batch: list): return batch')\n",
    "broken.py": "raise RuntimeError('the weights are missing')\ndef predict(batch): ...\n",
    "cluster.toml": '[applications.declared]\nstages = ["echo"]\n',
    "empty.toml": "",
}
NO_JOB = "0123456789abcdef" * 2
LARGE = "datasets/customers/2026/part-0001.bin"

ANY_CLUSTER = [
    Step("try example:echo hello", "hello"),
    table("stream ls", "name +model +state"),
    fails(
        "stream add scores absent --from redis://127.0.0.1:{spare_port}/a --to redis://127.0.0.1:{spare_port}/b",
        "absent",
    ),
    *(fails(f"stream {name} scores", "no stream scores") for name in ("pause", "resume", "rm")),
    Step("location add {lake} --write {lake}scores/", "checked on 2 nodes"),
    Step("location ls", "{lake}"),
    Step("location rm {lake}", "removed"),
    Step("secret set TOKEN", r"value of TOKEN: *\nTOKEN is set", dialog=(("value of TOKEN", "unseen\r"),)),
    table("config planned --env MODE=fast --memory 2GB", "env.MODE"),
    Step("config planned --unset env --unset memory", "no settings"),
    Step("volume ls", "no volumes"),
    *(fails(f"volume {name} planned", "no volume") for name in ("show", "move", "restore", "delete")),
    *(fails(f"volume {name} planned saved", "no volume") for name in ("get", "reset")),
    fails("volume put planned saved", "planned"),
    table("secret ls", "TOKEN"),
    Step("secret rm TOKEN", "removed"),
    Step("domain show", "no domain"),
    Step("domain set ml.test --acme-directory https://127.0.0.1:1", "nothing", dialog=((r"\[y/N\]", "n\r"),), status=1),
    Step("domain unset", "no domain"),
    fails("notify test", "no target"),
    Step("notify add", r"URL: *\n.*give one URL", dialog=(("URL", "unseen\r"),), status=1),
    Step("notify ls", "name"),
    fails("notify rm slack.com-1", "no target"),
    Step("--help", r"(?s)deploy.*members|members.*deploy"),
    Step("docs", r"reference/errors +Errors"),
    Step("docs platforms", r"(?s)Supported platforms.*───"),
    in_shell("", ("status", "healthy"), ("quit", "")),
    table("up", r"n1 .*127.0.0.1:{port} +active"),
    Step("down --purge", "nothing was changed", 1, dialog=((r"\[y/N\]", "n\r"),)),
    table("members --self", r"n\d .* active"),
    table("members --events", r"n\d"),
    table("upgrade --check", r"n2 +\d+\.\d+"),
    table("clock", r"n2 +\d+-\d+-\d+T"),
    table("repair", r"n2 +present"),
    Step("scrub n2", "started on n2"),
    Step("grep . --limit 1 --node n2", r"n2:\d+: "),
    Step("logs --limit 1 --node n2", r"Z n2 \w+ +[\w.]+: "),
    Step("logs -f --node n2 --since 1h", "node started", 130, dialog=(("node started", "\x03"),)),
    Step("dashboard", r"http://127.0.0.1:\d+/\?key="),
    Step("token new --role user", r"(?P<token>idunno-\w+)\ntoken (?P<token_id>\w+)"),
    Step("login 127.0.0.1:{port} --token {token} --name {unique}", "logged in .* as {unique}"),
    table("logins", "127.0.0.1:{port} +{unique} +user"),
    table("users", "{unique} +user .* valid"),
    Step("logout 127.0.0.1:{port}", "logged out"),
    Step("network grant {unique} 5432,443", "--network 443,5432"),
    table("network ls", "{unique} +443,5432"),
    Step("network revoke {unique}", "has no ports"),
    Step("users revoke {unique}", "{unique} revoked"),
    Step("users revoke {unique}", "{unique} is revoked already"),
    Step("token revoke {token_id}", "{token_id} revoked"),
    Step("service install --user --units units", r"units/.*n2.*\.service"),
    Step("service uninstall --user --units units", r"units/.*n2.*\.service"),
    Step("dump report.zip", "2 nodes.* in report.zip"),
    Step(
        "snapshot backup --with-keys",
        r"\A(?!(?s:.*)horse)(?s:.*)new\) in backup",  # the passphrase is not echoed
        dialog=(("passphrase:", "correct horse battery\r"), ("confirmation:", "correct horse battery\r")),
    ),
    Step("restore backup --dir restored-{unique} --listen 127.0.0.1:{spare_port}", r"holds \d+ files"),
    Step("recover --dir restored-{unique}", r"cluster \w+ of ", dialog=((r"\[y/N\]", "y\r"),)),
    Step("init --dir {unique} --listen 127.0.0.1:{spare_port} --name single", r"(?m)^idunno-\w+$"),
    Step("join {node} --dir gone-{unique} --listen 127.0.0.1:{spare_port} --name gone-{unique}", "has joined"),
    Step("remove gone-{unique}", "gone-{unique} was removed"),
]

EMPTY = [
    table("members", r"n1 +\w{{16}} +127.0.0.1:{port} +active +(scheduler|worker)"),
    table("assignments", "n2 +(scheduler|worker) +active"),
    Step("status", "members +2 active"),
    Step("doctor", "nodes: 2 of 2"),
    Step("top", "n2", dialog=(("n2", "q"),)),
    Step("pause n2", "n2 gets no work"),
    Step("resume n2", "n2 gets work"),
    fails("leave n9", "n9"),
    table("token ls", "node .* valid"),
    table("ls", "name +version +size"),
    table("store", "name +version +size"),
    table("trash ls", "name +versions"),
    table("retain logs/", "prefix +owner"),
    fails("get notes notes.txt", "notes"),
    fails("get-versions notes 2 notes.txt", "notes"),
    fails("versions notes", "notes"),
    fails("where notes", "notes"),
    fails("trash restore notes", "notes"),
    Step("put rows.csv first", "first version \\d"),
    Step("delete first", "1 version deleted"),
    Step("trash empty", "1 version"),
    table("models", "model +version +state"),
    table("rates", "model +rate/s"),
    table("jobs", "job +client +model"),
    table("trainings", "training +model"),
    table("app ls", "name +stages"),
    Step("explain n2", "n2: "),
    Step("export exported.toml", "exported.toml written"),
    Step("apply empty.toml", "nothing to change"),
    fails("deploy echo missing.py", "missing.py"),
    fails("train echo --script missing.py", "missing.py"),
    *(
        fails(f"{name} echo", "echo")
        for name in ("rollback", "restart", "stop", "start", "promote", "undeploy", "times", "app show", "app rm")
    ),
    fails("batch-size echo 8", "echo"),
    fails("app set chain echo", "echo"),
    fails("predict echo hello", "echo"),
    fails("logs --model echo", "echo"),
    fails("exec echo -- sh", "echo"),
    fails("drift echo", "echo"),
    fails("track echo regression", "echo"),
    fails("feedback echo labels.csv", "echo"),
    fails("chat echo", "echo"),
    fails("infer echo rows.csv", "echo"),
    table("schedule ls", "name .*state"),
    fails("schedule add yearly echo sdfs:in/ --output sdfs:out/ --cron @yearly", "echo"),
    *(fails(f"schedule {name} yearly", "no schedule yearly") for name in ("run", "pause", "resume", "accept", "rm")),
    table("owner ls", "kind .*co-owners"),
    fails("owner transfer echo --to ada", "no model, application"),
    *(fails(f"owner {name} echo --with ada", "no model, application") for name in ("share", "unshare")),
    Step("retention", "30d"),
    table("audit", "time .*action"),
    *(fails(f"{name} {NO_JOB}", NO_JOB[:8]) for name in ("cancel", "forget", "results", "trace")),
    in_shell("shell", ("members", "n2 .* active"), ("exit", "")),
    *ANY_CLUSTER,
    in_shell(
        "node run --dir {unique} --shell",
        ("c1", "rate/s"),
        ("list_mem", "single .* active"),
        ("list_self", "single .* active"),
        ("c2 echo", "error: .*echo"),
        ("c3 echo 8", "error: .*echo"),
        (f"c4 {NO_JOB}", "error: "),
        ("c5", "single +scheduler"),
        ("help", "members"),
        ("exit", "single has stopped"),
    ),
]

FILL = [
    Step("deploy echo example:echo --dry-run", "(?s)kind python.*sent:"),
    Step("deploy echo example:echo", "echo version 1 is deployed"),
    Step("deploy iris-classifier example:iris --workers 1", "iris-classifier version 1 is deployed"),
    fails("deploy broken broken.py --workers 1", "the weights are missing"),
    Step("train failing --script broken.py", r"(?s)(?P<failed_training>train-\w{{8}}).*the weights are missing", 1),
    Step("app set support-chain echo echo --latency-ms 5000 --default none", "echo > echo"),
    Step("infer echo ambiguous.txt", r"job (?P<failed_job>\w{{8}})", 1),
    Step("put rows.csv notes.txt", "version 1"),
    Step("put rows.csv in/rows.csv", "version 1"),
    Step("token new --http billing-service", "idunno_http_"),
]

BUSY = [
    Step(f"put large.bin {LARGE}", r"\A\S+ version \d: 50.0 kB on n\d, n\d\Z"),  # the progress bar is gone
    Step(f"get {LARGE} fetched.bin", "50.0 kB in fetched.bin"),
    Step("get notes.txt -", r"\Atext\nfirst\nsecond\Z"),
    Step("get-versions notes.txt 2 -", "version 1 ===\ntext"),
    table("versions notes.txt", r"1 +18 .* n\d, n\d"),
    table(f"where {LARGE}", r"50000 +n\d"),
    table("store n2", LARGE),
    Step("ls", rf"{LARGE} +\d +50000"),
    table("ls -l", rf"{LARGE} .* 50000", wide="created"),
    table("retain reports/ --versions 3 --age 7d", "reports/ .* 3"),
    Step(f"delete {LARGE}", "deleted, in the trash"),
    table("trash ls", LARGE, wide="root@local"),
    Step("trash empty data", LARGE, 1, dialog=((r"\[y/N\]", "n\r"),)),
    Step(f"trash restore {LARGE}", "restored"),
    table("token ls", "valid +billing-service", wide="root@local"),
    Step("train trained --script train.py", r"(?s)(?P<training>train-\w{{8}}).*epoch 1.*is trained and deployed"),
    table("trainings", r"(?s)(?=.*the weights are missing).*{training}\w* +trained +success"),
    Step("trainings {training}", "epoch 1"),  # by the short id that `jobs` shows
    Step("cancel {training}", "success"),
    Step("undeploy echo", r"(?s)support-chain.*nothing was changed", 1, dialog=((r"\[y/N\]", "n\r"),)),
    Step("undeploy trained", "trained undeployed", dialog=((r"\[y/N\]", "y\r"),)),
    Step("deploy echo example:echo --canary 10", "is a canary"),
    table("models", r"(?s)broken +1 +failed.*echo +\d+ +deployed +n1, n2.*iris-classifier"),
    Step("models iris-classifier", r"float32\[N, 4\]"),
    table("app ls", r"(?s)echo@\d=10 .*support-chain +echo > echo"),
    table("app show echo", "weight 10"),
    Step("promote echo --rule latency=50%,time=1h", "errors=1%,latency=50%,time=1h"),
    Step("models echo", "undecided: it has had no request"),
    Step("drift echo", "echo|drift"),
    Step("promote echo", r"echo version \d is deployed"),
    Step("restart echo", r"echo restarted on n\d"),
    fails("exec echo -- sh", "sandbox"),
    Step("stop echo", "echo is stopped"),
    table("models", r"echo +\d+ +stopped"),
    Step("start echo", r"echo version \d serves"),
    Step("rollback echo", r"echo version \d is deployed"),
    Step("batch-size echo 8", "8 rows"),
    Step("track echo classification --days 7", "echo keeps its predictions for 7 days"),
    Step("feedback echo labels.csv", r"(?s)0 labels stored.*skipped 1 row with an unknown.*no labels yet", 1),
    Step("predict support-chain hello", "hello"),
    fails("chat echo", "not a chat model"),
    fails("chat echo hello", "/models/echo"),
    Step("apply cluster.toml", r"\+ application declared"),
    Step("apply empty.toml --prune", "nothing was changed", 1, dialog=((r"\[y/N\]", "n\r"),)),
    Step("apply empty.toml --prune", "interrupted", 130, dialog=((r"\[y/N\]", "\x03"),)),
    Step("app set declared echo echo", "declared: echo > echo"),
    Step("export", r"\[applications.declared\]"),
    Step("app rm declared", "declared removed"),
    Step("infer echo rows.csv --output answers.jsonl", r"job (?P<job>\w{{8}})\w+: 2 of 2 rows succeeded"),
    Step("results {job}", "(?s)first.*second"),
    Step("trace {job}", r"(?s)job of echo .*\|.*computing"),
    table("explain {job}", r"went to"),
    Step("infer echo sdfs:in/ --output sdfs:{unique}/", r"\Ajob (?P<run>\w{{8}})\w+\njob \w+: 1 file scored.*\Z"),
    Step("results {run}", "results in sdfs:{unique}/"),
    Step("schedule add yearly echo sdfs:in/ --output sdfs:{unique}/ --cron @yearly", "runs next at .*-01-01T00:00Z"),
    Step("schedule run yearly", "0 files scored, 1 unchanged"),
    table("schedule ls", "yearly .*echo", wide="@yearly UTC"),
    Step("schedule pause yearly", "yearly is paused"),
    Step("schedule resume yearly", "runs next"),
    Step("owner share --schedule yearly --with billing-service", "shared with billing-service: the schedule yearly"),
    table("owner ls", "schedule +yearly .*billing-service"),
    Step("owner unshare --schedule yearly --with billing-service", "not shared with billing-service"),
    Step("owner share in/ --with billing-service", "shared with billing-service: in/"),
    Step("owner transfer --schedule yearly --to billing-service", "transferred to billing-service"),
    Step("schedule accept yearly", "belongs to billing-service"),
    table("audit --object yearly", "schedule.accept +yearly"),
    Step("schedule rm yearly", "yearly removed"),
    table("times echo", r"echo +\d"),
    table("rates", r"echo +\d"),
    table("assignments", r"n2 +(scheduler|worker) .*echo"),
    Step("pause n1 --until 2h", "n1 gets no work"),
    Step("pause n2", "n2 gets no work"),
    Step("infer echo rows.csv --no-wait", r"\A(?P<waiting>\w{{8}})"),
    table("members", r"(?s)active +scheduler.*until it is resumed"),
    table("assignments", r"(?s)echo.*until it is resumed"),
    table("jobs", r"(?s){failed_training} .*{failed_job} .*{job} .*success +2 +2 .*{waiting} ", wide="root@local"),
    Step("status", r"(?s)paused +n1 by root@local.*broken"),
    Step("doctor", "(?s)nodes: 2 of 2.*broken"),
    Step("top", "(?s)p99 ms +errors.*echo", dialog=(("(?s)n2.*echo", "q"),)),
    Step("cancel {waiting}", "cancelled"),
    Step("retention", "30d"),
    Step("forget --older-than 7d", "0 jobs"),
    Step("forget {waiting}", "forgotten"),
    Step("resume n1", "n1 gets work"),
    Step("resume n2", "n2 gets work"),
    in_shell("shell", ("models", "iris-classifier"), ("exit", "")),
    *ANY_CLUSTER,
    Step("join {node} --dir new-{unique} --listen 127.0.0.1:{spare_port} --name new", "new has joined"),
    in_shell(
        "node run --dir new-{unique} --shell",
        ("list_mem", "address"),  # a node that has just started may not list every member yet
        ("list_self", "address"),
        ("c1", "echo"),
        ("c2 echo", "median"),
        ("c3 echo 8", "8 rows"),
        ("c4 {job}", "second"),
        ("c5", "echo"),
        ("help infer", "--output"),
        ("leave", "new has left"),  # the shell ends with its node
    ),
]

END = [
    Step("down", "2 nodes .* stopped"),
    Step("node run --dir {unique}", "single .*stopped", dialog=(("single .*running", "\x03"),)),
]


def commands(command, path=()):
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield path
    for name, below in getattr(command, "commands", {}).items():
        yield from commands(below, (*path, name))


@pytest.mark.parametrize("steps", [EMPTY, BUSY], ids=["empty", "busy"])
def test_no_command_is_missing(steps):
    known = sorted(commands(cli), key=len, reverse=True)
    typed = [keys.strip() for step in steps for waits, keys in step.dialog if waits.endswith(PROMPT)]
    lines = [tuple(line.split()) for line in (*(step.line for step in steps), *typed)]
    assert {next(path for path in known if words[: len(path)] == path) for words in lines} == set(known)
    assert {line.split()[0] for line in typed} >= {*shell.SHORT_NAMES, *shell.ENDINGS, "help"}


def test_what_was_erased_is_not_on_the_screen():
    assert screen_of("a\r\n\x1b[32mbar\x1b[0m\r\n\x1b[1A\x1b[2Kdone\r\nxyz\rX\x1b[K") == "a\ndone\nX"


def check(terminals, step, width, values):
    line = step.line.format(**values)
    with terminals.start(shlex.split(line), width) as process:
        for waits, keys in step.dialog:
            process.expect(waits.format(**values))
            process.type(keys.format(**values))
        status, screen = process.wait(), process.screen
    print(f"$ idunno {line}    # {width} columns, status {status}\n{screen}\n")  # noqa: T201 - see it with -s
    assert status == step.status, line
    assert not re.search(r"error: internal|site-packages|idunno/cli/", screen), line
    found = re.search(step.shows.format(**values), screen)
    assert found, line
    values.update(found.groupdict())
    assert width < 200 or re.search(step.wide, screen), line
    if step.table:  # one that does not fit is plain text, without a rule below its header
        drawn = re.search(r".+\n ─+(\n.+)*", screen)
        assert drawn, line
        assert max(map(len, drawn[0].splitlines())) <= width, line


@pytest.mark.cluster
@pytest.mark.parametrize("width", [80, pytest.param(200, marks=pytest.mark.lengthy)])
def test_every_command_on_a_terminal(tmp_path, width):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    cluster = Cluster(2)
    values = {"port": cluster.port, "spare_port": cluster.port + 2, "node": cluster.directory / "n1"}
    (tmp_path / "lake").mkdir()
    values["lake"] = f"file://{tmp_path}/lake/"
    with Terminals(tmp_path, cluster.environment()) as terminals, cluster:
        for phase, steps in (("empty", EMPTY), ("fill", FILL), ("busy", [*BUSY, *END])):
            values["unique"] = f"{phase}{width}"
            for step in steps:
                check(terminals, step, width, values)
