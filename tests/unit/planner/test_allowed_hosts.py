import ast
import re
import shlex

import pytest

from idunno.planner.needs.allowed_hosts import how_to_allow
from idunno.planner.needs.code import Code


def advice(source, variables=None, secrets=()):
    code = None if source is None else Code({"settings.py": ast.parse(source)}, {}, [], {})
    return how_to_allow(["shop.localhost"], "shop", code, variables or {}, secrets)


def setting(text):
    command = re.search("`(idunno config shop --env .*)`", text)
    return command and shlex.split(command[1])[-1]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('ALLOWED_HOSTS = os.environ.get("H", "a,b").split(",")', "H=a,b,shop.localhost"),
        ('raw = os.getenv("H", "a b")\nALLOWED_HOSTS = [one for one in raw.split()]', "H=a b shop.localhost"),
        ('ALLOWED_HOSTS: list = env.list("H", default=["a"])', "H=a,shop.localhost"),
        ('ALLOWED_HOSTS = config("H", default="a", cast=Csv())', "H=a,shop.localhost"),
        ('ALLOWED_HOSTS = ["x"]\nALLOWED_HOSTS += os.getenv("H", "").split(";")', "H=shop.localhost"),
        ("ALLOWED_HOSTS = json.loads(os.getenv('H', '[\"a\"]'))", 'H=["a", "shop.localhost"]'),
        ('app.config["TRUSTED_HOSTS"] = os.getenv("H", "a").split(",")', "H=a,shop.localhost"),
        ('app.config.update({"TRUSTED_HOSTS": os.getenv("H", "a").split(",")})', "H=a,shop.localhost"),
        ('app.add_middleware(M, allowed_hosts=os.getenv("H", "a").split(","))', "H=a,shop.localhost"),
    ],
)
def test_a_setting_from_a_variable_gets_its_command(source, expected):
    assert setting(advice(source)) == expected


@pytest.mark.parametrize(
    "value", ['["a"]', '[os.getenv("H")]', '(os.getenv("H") or "a").split()', 'env.list("H", default=OURS)']
)
def test_another_setting_gets_its_place(value):
    text = advice(f"\nALLOWED_HOSTS = {value}")
    assert "settings.py line 2" in text
    assert not setting(text)


def test_the_present_hosts_stay_and_a_secret_is_not_replaced():
    source = 'ALLOWED_HOSTS = os.getenv("H", "a").split(",")'
    assert setting(advice(source, {"H": "b, c"})) == "H=b,c,shop.localhost"
    assert setting(advice('ALLOWED_HOSTS = os.environ["H"].split(" ")', {"H": "b"})) == "H=b shop.localhost"
    assert not setting(advice(source, secrets=["H"]))
    assert setting(advice(None, {"DJANGO_ALLOWED_HOSTS": "b"})) == "DJANGO_ALLOWED_HOSTS=b,shop.localhost"
    assert advice(None) == ""
