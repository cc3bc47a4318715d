"""Which commands of a start script run, compared with bash."""

import random
import shutil
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.planner.starts.conditions import any_of
from idunno.planner.starts.steps import Shell

SYNTAX = "if then fi case in esac ( ) { } f() f [ ] [[ ]] ! && ; ;; <<A $@ ' for do"
VALUES = ("", "dev", "prod", "Dev", "1", "2", "a b")
WORDS = ('"$A"', "$B", '"${A:-dev}"', '"${B-prod}"', '"${A:+1}"', '"${B,,}"', '"$1"', "$#", "dev", "'prod'", '"x$A"')


def runs(text, variables=None, arguments=(), secrets=()):
    """Whether each `echo WORD` runs."""
    steps = Shell(variables or {}, lambda path: None, dict.fromkeys(secrets)).steps(
        "start.sh", ("sh", "-c", text, "sh", *arguments)
    )
    echoes = [step for step in steps if step.words[0] == "echo"]
    return {step.words[1]: any_of(one.runs for one in echoes if one.words == step.words) for step in echoes}


def condition(rng):
    a, b = rng.choices(WORDS, k=2)
    tests = [f"[ {a} = {b} ]", f"test {a} != {b}", f"[ ! {a} ]", f"[ {a} -gt 1 ]", f"[[ -z {a} || {b} == d* ]]"]
    tests += [f'[[ {a} != "d*" && ! -n {b} ]]', f"! [ -n {a} ]", '[ -z "$A" -o "$B" = dev -a "$1" ]', "false"]
    return rng.choice(tests)


def script(rng, depth):
    echo, word = f"echo {rng.getrandbits(40)}", rng.choice(WORDS)
    if not depth:
        others = [f"A={word}", f"export B={word}", "unset A", ': "${B:=dev}"', f"exec {echo}", "exit 0", "A=1 true"]
        return rng.choice([*[echo] * 9, *others, f": <<'EOF'\n{echo} it's\nEOF\n:", f'C="\n{echo}\n"'])
    a, b, c = (script(rng, depth - 1) for _ in range(3))
    forms = [
        f"if {condition(rng)}; then {a}; elif {condition(rng)} &&\n {condition(rng)}\nthen {b}; else {c}; fi",
        f"case {word} in\n dev | 1) {a};; # it's\n (p*|'') {b}\n;; *) {c};; esac",
        f"{condition(rng)} && {{ {a}; true; }} || \\\n {{ {b}; }}",
        f'f{depth}() {{ {a}; {condition(rng)} && return; {b}; }}\nf{depth} "$A"; {c}',
        f"( {a} ); {b}\n{c}",
    ]
    return rng.choice(forms)


@pytest.mark.slow
def test_generated_scripts_take_the_branches_of_bash():
    results = []
    for seed in range(200):
        rng = random.Random(seed)
        text, arguments = script(rng, 3), rng.sample(VALUES, rng.randrange(2))
        variables = {name: rng.choice(VALUES) for name in "AB" if rng.random() < 0.6}
        command = [shutil.which("bash"), "--norc", "-c", text, "sh", *arguments]
        printed = subprocess.run(command, env=variables, capture_output=True, text=True, check=False).stdout.split()
        ours = runs(text, variables, arguments)
        assert set(printed) <= ours.keys(), text
        assert all(result in (None, word in printed) for word, result in ours.items()), (text, variables, arguments)
        results += ours.values()
    assert results.count(None) < len(results) / 20


@pytest.mark.parametrize(
    "text",
    [
        "[ -f model.pkl ] && echo a",
        "if nvidia-smi; then echo a; fi",
        "python train.py || echo a",
        '[ "$(uname)" = Linux ] && echo a',
        '[ -n "$KEY" ] && echo a',
        '[ -n "$PORT" ] && echo a',
        '. ./.env; [ "$A" ] && echo a',
        'export $(cat .env | xargs); [ "$A" ] && echo a',
        'read -r A; [ "$A" ] && echo a',
        '[ -f x ] && A=1; [ "$A" ] && echo a',
        "A=1; [ -f x ] && A=2; echo a $A",
        "[ -f x ] && exec other; echo a",
        "if true; then echo a",
    ],
)
def test_what_depends_on_more_than_known_variables_is_a_guess(text):
    assert runs(text, secrets=["KEY"]) == {"a": None}


@pytest.mark.parametrize(
    "text",
    [
        "python train.py && echo a",
        "cd app || exit; echo a",
        '[ "$KEY" ] || exit 1; echo a',
        "exec 2>&1 >log; echo a",
        "until nc -z db 5432; do sleep 1; done; echo a",
        "cat <<-A <<B\n\techo b\n\tA\necho c\nB\necho a",
        "python -c '\necho b\n'\necho a",
        """A=1; B=2 sh -c '[ "$A$B" = 2 ] && echo a'""",
        "f() { f; f; }; f; echo a",
    ],
)
def test_preparations_leave_the_start_certain(text):
    assert runs(text) == {"a": True}


@given(st.lists(st.sampled_from(SYNTAX.split())))
def test_any_script_is_read_to_its_end(words):
    assert runs(" ".join(words)) == {}


@pytest.mark.slow
@pytest.mark.parametrize("part", ["( ", "a && ", "! ", "if a; then ", '"$(', "A=$A$A;"])
def test_long_scripts_are_bounded(part):
    assert runs(f"{part * 2000} b") == {}


def test_commands_without_steps_count_towards_the_limit(monkeypatch):
    script = f"echo a; f() {{ {'A=1; ' * 20} }}; {'f; ' * 10} echo b"
    assert runs(script) == {"a": True, "b": True}
    monkeypatch.setattr("idunno.planner.starts.steps.NODES_MAX", 100)
    assert runs(script) == {"a": None}
