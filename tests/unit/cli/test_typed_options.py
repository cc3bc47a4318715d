"""A command's function declares what click passes to it, which mypy cannot check."""

import inspect
import typing

import click

from idunno.cli.root import cli
from idunno.features.schedules.client import DatasetOptions
from idunno.jobs.datasets.spec import DatasetSpec


def commands(group):
    for command in group.commands.values():
        yield from commands(command) if isinstance(command, click.Group) else [command]


def test_the_typed_options_of_a_command_are_those_that_it_takes():
    checked = set()
    for command in commands(cli):
        function = inspect.unwrap(command.callback)
        spec = inspect.getfullargspec(function)
        annotation = spec.annotations.get(spec.varkw, "")
        assert annotation != "Any", command.name
        if annotation.startswith("Unpack"):
            [options] = typing.get_args(eval(annotation, function.__globals__))  # noqa: S307
            passed = {param.name for param in command.params if param.expose_value} - set(spec.args)
            assert passed == set(options.__annotations__), command.name
            checked.add(command.name)
    assert {"deploy", "try", "grep"} <= checked


def test_the_typed_options_of_a_schedule_are_those_of_a_dataset_job():
    assert {*DatasetOptions.__annotations__, "model", "input", "output", "refuses_deletion"} == set(
        DatasetSpec.__struct_fields__
    )
