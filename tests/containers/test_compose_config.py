"""idunno reads generated Compose projects as `docker compose config` does."""

from __future__ import annotations

import json
import os
from pathlib import Path
from random import Random

import pytest

from bench.peers.compose import read_by_compose, read_by_idunno
from idunno.planner.compose.loading import MAIN_FILES, OVERRIDE_FILES
from tests.containers.engine import program

SEEDS = 1000 if os.environ.get("IDUNNO_LONG") else 100
SCALARS = [
    "no",
    "on",
    "True",
    "3.10",
    "010",
    "08",
    "0x1F",
    "0o17",
    "1_000",
    "22:22",
    "1e3",
    "1e-5",
    "2500000.0",
    ".5",
    "-0",
    "+1",
    "~",
    "null",
    "''",
    "'007'",
    "1.2.3",
    "é",
]
ENV_VALUES = [
    *("", "large", "two words", "x # comment", "x#y", " padded ", "$A", "${D:-none}/$$", "a=b"),
    *("'$A ${B}'", '"$A\\t\\$B"', '"two\nlines"', '"x" # comment', "$$B"),
]
WORDS = ['"a b"', "'a\\b'", "a\\ b", '""', '"a\\"b"', '"a\\.b"', '"a\\nb"', "a\\tb", "#x", "&& b", "2>&1", "'a;b'"]


class Generator:
    """Writes valid projects."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)

    def one(self, *choices: str) -> str:
        return self.random.choice(choices)

    def some(self, choices, least: int = 0) -> list[str]:
        return self.random.sample(list(choices), self.random.randint(least, len(choices)))

    def text(self, depth: int = 0) -> str:
        name = self.one(*"ABCD")
        if depth < 2 and self.random.random() < 0.5:
            return f"${{{name}{self.one(':-', '-', ':+', '+')}{self.text(depth + 1)}}}"
        return self.one("tiny", f"${name}", f"${{{name}}}x", f"$${name}", "${SET:?needed}", "${SET?}", "$1", "")

    def env_file(self, names: str) -> str:
        lines = [
            self.one("", "export ", "# note\n\n") + name + self.one("=", " = ", ": ") + self.one(*ENV_VALUES)
            for name in self.some(names)
        ]
        return "\n".join([*lines, ""])

    def variables(self) -> str:
        names = self.some("ABXY", 1)
        if self.random.random() < 0.5:
            return json.dumps([self.one(name, f"{name}={self.text()}") for name in names])
        pairs = [f"{name}: {self.one(json.dumps(self.text()), self.one(*SCALARS))}" for name in names]
        return "{" + self.one("", "<<: *shared, ") + ", ".join(pairs) + "}"

    def command(self) -> str:
        words = ["serve", self.text(), self.one(*WORDS), self.text()]
        return self.one(json.dumps(words), json.dumps(" ".join(words)), self.one("null", "[]", "''"))

    def service(self, name: str, bases: list[str]) -> str:
        ports = ["80", "'81:8000'", "'127.0.0.1::90-92'", "53/udp", "{target: 70}", "'${P:-7}:${P:-7}'"]
        own = self.random.randrange(10**6)
        volumes = [
            self.one(f"./{own}:/a", f"./{own}:/a:ro"),
            f"{{type: bind, source: ./{own}, target: /c, read_only: true}}",
        ]
        keys = {
            "command": self.command(),
            "entrypoint": self.command(),
            "environment": self.variables(),
            "env_file": self.one("app.env", "[app.env, {path: none.env, required: false}]"),
            "build": self.one(
                ".", "./api", "{context: x, dockerfile: ../D, target: cpu}", f"{{args: {self.variables()}}}"
            ),
            "ports": f"[{', '.join(self.some(ports))}]",
            "volumes": f"[{', '.join(self.some(volumes))}]",
            "profiles": self.one("[]", "[cpu]", "[gpu]"),
        }
        lines = [f"  {name}:", f"image: {json.dumps('app' + self.text())}"]
        if bases and self.random.random() < 0.5:
            lines.append(f"extends: {self.one(*bases)}")
            # Compose 5.5 skips an item that an earlier layer has, even if a layer between them has
            # replaced it. idunno follows the specification, so no third layer repeats one here.
            keys["environment"] = f"[A={own}, Y={own}$B]"
            keys["build"] = self.one("./other", f"{{args: [A={own}]}}")
            if name == "base":
                keys = {key: text for key, text in keys.items() if key not in ("environment", "build", "volumes")}
        for key in self.some(keys):
            tag = self.one("!reset ", "!override ") if self.random.random() < 0.15 and keys[key] != "null" else ""
            lines.append(f"{key}: {tag}{keys[key]}")
        return "\n    ".join(lines) + "\n"

    def file(self, names: list[str], *bases: str) -> str:
        services = [self.service(name, [*bases, *names[:at]]) for at, name in enumerate(names)]
        return "x-shared: &shared {X: shared, Z: '${A-z}'}\nservices:\n" + "".join(services)

    def project(self) -> dict[str, str]:
        base = "{file: lib/base.yml, service: base}"
        files = {f"{folder}app.env": self.env_file("AXW") for folder in ("", "lib/", "part/")}
        files |= {"lib/base.yml": self.file(["root", "base"]), "part/part.yml": self.file(["part"])}
        files |= {".env": self.env_file("ABC"), "part/.env": self.env_file("CD")}
        for name in self.some(MAIN_FILES, 1):
            files[name] = self.one("", "include: [part/part.yml]\n") + self.file(["api", "page"], base)
        for name in [*self.some(OVERRIDE_FILES), "one.yml", "two.yml"]:
            files[name] = self.file(self.some(["api", "page", "part"], 1), base)
        files[".env"] += self.one("", "COMPOSE_PROFILES=cpu\n", "COMPOSE_PROFILES=gpu, cpu\n", "COMPOSE_PROFILES=*\n")
        files[".env"] += self.one("", "", "COMPOSE_FILE=one.yml:./two.yml\n")
        return files


@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_generated_project_is_read_as_compose_reads_it(tmp_path: Path, seed: int):
    generator = Generator(seed)
    for name, text in generator.project().items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    shell = {"SET": "set", **{name: generator.one("", "shell", "$B") for name in generator.some("AD")}}

    expected = read_by_compose(program("docker-compose"), tmp_path, "", shell)

    assert isinstance(expected, dict), expected
    assert read_by_idunno(tmp_path, "", shell) == expected
