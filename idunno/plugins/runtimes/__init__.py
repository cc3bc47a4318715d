# The model kinds of libraries and of other servers (docs/internals/runner.md). Begin with
# interface/, which has all that they use of the core, and registry.py, which lists them.
