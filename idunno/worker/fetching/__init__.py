"""The helper with which `--fetch` starts a project on the client's machine, as a worker would."""
