"""The real child process of a model, which implements processes/runner.py."""
