"""The real child process of a model, which implements hosting/runner.py."""
