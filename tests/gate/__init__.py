"""The program behind `scripts/test`. suites.py is the table of what it can run."""
