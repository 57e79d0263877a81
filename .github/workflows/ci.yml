# The targets of .ci/run, as parallel jobs.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: make ${{ matrix.targets }}
    runs-on: ubuntu-24.04
    timeout-minutes: 50
    strategy:
      fail-fast: false
      matrix:
        targets: [check docs, test, test-jitter, test-sqlalchemy-2.0, torture MINUTES=0.5, test-slow]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The tests of upgrades run earlier releases from the history.
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: requirements.lock
      - name: Install PgBouncer
        if: matrix.targets == 'test-slow'
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends pgbouncer
      - run: make ${{ matrix.targets }}

  windows:
    runs-on: windows-2022
    timeout-minutes: 120
    env:
      RECOVERY_TEST_POSTGRES_URL: postgresql://postgres:root@localhost/postgres
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - name: Start the image's PostgreSQL
        run: Get-Service postgresql* | Set-Service -StartupType Manual -PassThru | Start-Service
      - run: python -m tools.windows_tests
