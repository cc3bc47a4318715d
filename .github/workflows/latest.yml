# constraints.txt hides new releases from the other tests, but `pip install` gives them to users.
name: Latest libraries

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Install without constraints
        run: |
          python -m venv .venv
          .venv/bin/pip install --editable '.[test,docs]'
          echo "$PWD/.venv/bin" >>"$GITHUB_PATH"
      - run: python -m tests.gate # scripts/test would install the pinned versions first
