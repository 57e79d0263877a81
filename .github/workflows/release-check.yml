# The parts of `make release-check`, as parallel jobs.
name: Release check

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    name: make release-check-${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    strategy:
      fail-fast: false
      matrix:
        part: [cases, repeats, versions, tortures, soaks, faults, agents, benchmarks, web, guides]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The tests of upgrades run earlier releases from the history.
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: requirements.lock
      - name: Install the programs that the tests need
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends pgbouncer redis-server uwsgi-core uwsgi-plugin-python3 nginx-light
      - run: make release-check-${{ matrix.part }}
