# Every target needs Python 3.11 or later and make, and the first run needs a package index. PYTHON=... chooses the
# interpreter. CONTRIBUTING.md says how long the tests take, and which of them need other programs, such as Docker.

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help setup demo test test-slow test-jitter test-windows test-sqlalchemy-2.0 release-check proof torture hosts check docs reference screenshots format bench bench-peers bench-claims baselines lock wheel clean FORCE

VENV := .venv
BIN := $(VENV)/bin
# BASE marks an install of the project and what the demos need. STAMP marks one with all extras and tools as well. Both
# record the checkout's path. The environment's scripts contain that path, so it is rebuilt after a move or a copy.
BASE := $(VENV)/.base
STAMP := $(VENV)/.ready
ifneq ($(shell cat $(BASE) 2>/dev/null),$(CURDIR))
$(BASE): FORCE
endif

export PIP_DISABLE_PIP_VERSION_CHECK := 1
export PIP_NO_INPUT := 1
# Many images turn compiled files off, and then each start of Python takes much longer.
export PYTHONDONTWRITEBYTECODE :=

RIGHT_VERSION := import sys; sys.exit(sys.version_info < (3, 11))

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9.-]+:.*## / {printf "  make %-20s %s\n", $$1, $$2}' $(firstword $(MAKEFILE_LIST))

setup: $(STAMP) ## make .venv with all extras and tools; does nothing until pyproject.toml or the lock changes

# Most modules of these packages are never imported, and compiling them all would take a minute. Collecting the tests
# compiles the others once, which each process of `make test` would otherwise do. Its errors are left to that target.
$(STAMP): $(BASE) requirements.lock
	@echo "Installing requirements.lock into $(VENV)"
	@$(BIN)/python -m pip install --quiet --require-hashes --no-deps --no-compile -r requirements.lock
	@echo "Compiling the tests and their libraries"
	@$(BIN)/pytest --collect-only --target test >/dev/null 2>&1 || true
	@printf %s '$(CURDIR)' >$@

# A working environment is kept and updated to match the lock file. Debian without python3-venv has the venv module but
# cannot install pip into it. In that case the system's pip does so, or else uv.
$(BASE): pyproject.toml tools/requirements-base.lock
	@for stamp in $@ $(STAMP); do [ ! -f $$stamp ] || [ "$$(cat $$stamp)" = '$(CURDIR)' ] || rm -rf $(VENV); done
	@rm -f $@ $(STAMP)
	@$(BIN)/python -c '$(RIGHT_VERSION)' 2>/dev/null || { \
	  for python in $(or $(PYTHON),python3 python3.14 python3.13 python3.12 python3.11); do \
	    "$$python" -c '$(RIGHT_VERSION)' 2>/dev/null && break; \
	    python=; \
	  done; \
	  [ -n "$$python" ] || { \
	    echo "recovery needs Python 3.11 or later, and $(or $(PYTHON),python3) is older or missing:" \
	      "install one, or say where it is (make setup PYTHON=/path/to/python3.12)." >&2; exit 1; }; \
	  echo "Making $(VENV) with $$("$$python" --version)"; \
	  "$$python" -m venv --clear $(VENV) >/dev/null 2>&1 || "$$python" -m venv --clear --without-pip $(VENV); \
	  $(BIN)/python -m pip --version >/dev/null 2>&1 \
	    || "$$python" -m pip --python $(BIN)/python install --quiet pip 2>/dev/null \
	    || uv pip install --quiet --python $(BIN)/python pip 2>/dev/null \
	    || { echo "$$python can make no environment with pip in it:" \
	      "install its venv module (on Debian: apt-get install python3-venv), then try again." >&2; exit 1; }; }
	@$(BIN)/python -m pip --version >/dev/null 2>&1 || $(BIN)/python -m ensurepip >/dev/null
	@echo "Installing tools/requirements-base.lock into $(VENV)"
	@$(BIN)/python -m pip install --quiet --require-hashes -r tools/requirements-base.lock
	@$(BIN)/python -m pip install --quiet --no-deps --no-build-isolation -e .
	@printf %s '$(CURDIR)' >$@

demo: $(BASE) ## watch a message survive a killed worker, a late result and a lost answer
	@$(BIN)/recovery demo

# Much of a run is waiting for processes and disks, so two cores do well with more than two processes.
# tests/conftest.py orders the modules, and tests/plugins/selection.py gives each case its target. TESTS has more
# pytest arguments.
PYTEST := $(BIN)/pytest --dist loadscope --no-loadscope-reorder
# The exit code of pytest if TESTS selects nothing.
OR_NONE = $(if $(TESTS),|| [ $$? = 5 ])
SEEDED = $(if $(SEED),RECOVERY_TEST_SEED=$(SEED) )
# The soaks come first: they take new seeds, so they are the most likely to fail.
PARTS := soaks cases repeats versions tortures faults agents benchmarks web guides
.PHONY: $(PARTS:%=release-check-%)
# Make runs the parts one after the other even with -j: each needs the whole machine.
.NOTPARALLEL:

test: setup ## run a quick check on SQLite and PostgreSQL, in about three minutes
	$(PYTEST) -n 4 --target $@ $(TESTS)

test-slow: setup ## run the other tests of CI: more cases, kills, upgrades, the wheel, the docs
	$(PYTEST) -n 5 --target $@ -m "not alone" $(TESTS) $(OR_NONE)
	$(BIN)/pytest --target $@ -m alone $(TESTS) $(OR_NONE)

HANDOVERS := tests/worker/execution tests/worker/pool tests/worker/embedded tests/worker/batches

test-jitter: setup ## look for races in the worker, with random delays between its threads (SEED=)
	$(SEEDED)$(BIN)/pytest -n 5 --jitter -m "not slow and not release" $(HANDOVERS) $(TESTS)

test-windows: setup ## run the tests for Windows under Wine (WINDOWS=program; see tools/windows_tests.py)
	$(BIN)/python -m tools.windows_tests $(TESTS)

# The latest 2.0 goes into a folder of its own, which hides the locked release.
OLDER := $(CURDIR)/$(VENV)/sqlalchemy-2.0

test-sqlalchemy-2.0: setup ## run the tests of callers' connections with SQLAlchemy 2.0
	$(BIN)/python -m pip install --quiet --upgrade --no-deps --target '$(OLDER)' 'sqlalchemy==2.0.*'
	PYTHONPATH='$(OLDER)' $(PYTEST) -n 2 tests/repositories/callers $(TESTS)

release-check: $(PARTS:%=release-check-%) $(if $(WINDOWS),test-windows) ## run all other tests (one part: release-check-PART; SEED=)

# A part has few modules, so pytest distributes single tests instead of whole modules. Tortures run alone.
$(PARTS:%=release-check-%): release-check-%: setup
	$(SEEDED)$(BIN)/pytest $(if $(filter tortures,$*),,-n 3 --maxschedchunk 1) -m "" --target $@ $(TESTS) $(OR_NONE)

proof: test-slow release-check ## run everything that `make test` leaves out

# URL is a database of yours, IMAGE a PostgreSQL image for Docker. The default is SQLite and an embedded server.
TORTURE = $(BIN)/recovery torture --minutes $(or $(MINUTES),1) $(if $(SEED),--seed $(SEED))

torture: setup ## kill, freeze and cut off processes for MINUTES (1), then check the contract (URL=, IMAGE=, SEED=)
	$(TORTURE) $(if $(URL),--url "$$URL") $(if $(IMAGE),--container "$(IMAGE)")
	$(if $(URL)$(IMAGE),,$(TORTURE) --embedded)

hosts: setup ## run the real coding agents as workers, with a scripted model, and kill them (ROUNDS=20)
	$(BIN)/python -m tools.hosts --rounds $(or $(ROUNDS),20)

# Windows imports these modules, but never reaches their POSIX calls.
POSIX_ONLY := agents/programs/|cli/up/|/(disk|fork_gate|locks|metrics|processes)\.py

check: setup ## check style, types and imports
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/mypy --platform win32 --follow-imports silent --exclude '$(POSIX_ONLY)' recovery migrations
	$(BIN)/lint-imports

docs: setup ## build the documentation site into site/, and fail on a broken link
	rm -rf build/docs
	mkdir -p build/docs/benchmarks build/docs/examples
	cp -R README.md CHANGELOG.md CONTRIBUTING.md docs build/docs
	cp -R benchmarks/baselines build/docs/benchmarks
	cp examples/README.md build/docs/examples
	$(BIN)/zensical build --clean --strict

reference: setup ## remake the generated pages of docs/
	$(BIN)/python -m tools.reference

screenshots: setup ## remake the pictures of the web page in docs/ (needs Chromium)
	$(BIN)/python -m tools.reference.screenshots

format: setup ## format the code
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

# BENCH has the arguments of `recovery bench`, such as BENCH="contention --url postgresql://user@host/database".
BENCH := contention end-to-end callers growth --sqlite --embedded --out bench-report

bench: setup ## measure SQLite and PostgreSQL in about five minutes (BENCH=--help: measure something else)
	$(BIN)/recovery bench $(BENCH)

# ONLY selects the rows of the peers scenario. If it is empty, all rows are measured.
ONLY := one-slot,prefetch,ten-slots,coroutines,waits,pgqueuer,bullmq,oban,huey
COMPARED = --sqlite --embedded --rounds $(or $(ROUNDS),7) --out $(or $(OUT),bench-report)

bench-peers: setup ## compare with other queues and plain SQL, in about 20 minutes (ROUNDS=7, OUT=bench-report)
	$(BIN)/recovery bench peers $(if $(ONLY),--only $(ONLY)) $(COMPARED)
	$(BIN)/recovery bench sending --tasks 1000 --only recovery,pgqueuer $(COMPARED)
	$(BIN)/recovery bench floor --tasks 500 $(COMPARED)

bench-claims: setup ## measure claims in difficult shapes, in about five minutes (OUT=bench-report)
	$(BIN)/recovery bench contention round-trips purge --shape all --sqlite --embedded --out $(or $(OUT),bench-report)

PUBLISHED := --out benchmarks/baselines
LAST_RELEASE := --earlier 0.13.0

baselines: setup ## measure all published figures again, also in Docker, in about four hours
	$(BIN)/recovery bench peers --only $(ONLY),earlier $(LAST_RELEASE) --sqlite --embedded --rounds 5 $(PUBLISHED)
	$(BIN)/recovery bench example $(LAST_RELEASE) --sqlite --embedded --rounds 3 $(PUBLISHED)
	$(BIN)/recovery bench fleet $(LAST_RELEASE) --embedded --rounds 3 $(PUBLISHED)
	$(BIN)/recovery bench sending --tasks 1000 --only recovery,pgqueuer,procrastinate,no-queue --sqlite --embedded --rounds 3 $(PUBLISHED)
	$(BIN)/recovery bench senders --sqlite --rounds 3 $(PUBLISHED)
	$(BIN)/recovery bench contention --full --sqlite --container --delay-ms 10 --workers 1,8,16,32 --rounds 3 $(PUBLISHED)
	$(BIN)/recovery bench contention --shape all --sqlite --embedded --rounds 3 $(PUBLISHED)
	$(BIN)/recovery bench cost storage --sqlite --embedded $(PUBLISHED)
	$(BIN)/recovery bench steady --minutes 60 --rate 500 --snapshot --sqlite --embedded $(PUBLISHED)
	$(BIN)/recovery bench steady --minutes 6 --rate 500 --keep --sqlite --embedded

# The lock files have names, versions and hashes for every platform and Python version. They have no index URL, so each
# user installs from their own index. Locked versions are kept where possible; UPGRADE=1 takes the newest of everything.
COMPILE = $(or $(wildcard $(BIN)/uv),uv) pip compile pyproject.toml --no-emit-package recovery --universal \
  --python-version 3.11 --generate-hashes --no-header --no-annotate --no-emit-index-url --no-emit-find-links --quiet

lock: ## remake both lock files from pyproject.toml (UPGRADE=1: take the newest of everything)
	$(COMPILE) --all-extras --group dev $(if $(UPGRADE),--upgrade) --output-file requirements.lock \
	  --no-emit-package openai-codex-cli-bin
	$(COMPILE) --extra http --group build --constraints requirements.lock --output-file tools/requirements-base.lock

wheel: setup ## build the wheel and the source archive into dist/
	rm -rf dist
	$(BIN)/uv build --quiet --no-cache --no-build-isolation --python $(BIN)/python

clean: ## remove .venv, dist and all caches
	rm -rf $(VENV) dist build site .cache .*_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
