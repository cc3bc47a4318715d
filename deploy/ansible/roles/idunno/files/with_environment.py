"""Takes a JSON file of variables and a command. Deletes the file, and runs the command with them.

Ansible's `environment` would put their values on a command line, which sudo logs."""

import json
import os
import sys

path, *command = sys.argv[1:]
with open(path, "rb") as file:
    variables = {name: str(value) for name, value in json.load(file).items()}
os.remove(path)
os.execve(command[0], command, os.environ | variables)
