# Every target creates the virtual environment .venv, or adds what it needs to an existing one.
#
#   make demo              Run a job on three real daemons, and kill one of them.
#   make test              Run the quick suite. ARGS="-x tests/gossip" is passed on to pytest.
#   make test-all          Run all tests. Without ARGS, also run `make storms`.
#   make test-releases     Run the tests of earlier releases. ARGS=--sample runs only a few.
#   make test-deployments  Test the Dockerfile, real Slurm and a bare host, as root on Debian.
#   make test-windows      Compare a Windows client under Wine with a Linux client, as root on Debian.
#   make coverage          Compare the branch coverage of the quick suite and of all tests.
#   make planted-bugs      Check that the quick suite finds the bugs in tests/planted_bugs.toml.
#   make check             Check formatting, lint and types. `make format` fixes what it can.
#   make simulate SEED=17  Simulate one cluster.
#   make storms SEEDS=100  Simulate 100 clusters under failures, and replay all saved failures.
#   make fuzz              Fuzz each parser for 10 MINUTES. TARGETS="native unpickler" selects some.
#   make bench NAME=raft   Run a benchmark. Without NAME, list the benchmarks.
#   make docs              Build the documentation site in build/site.
#   make reference         Regenerate docs/reference/ from help texts and docstrings.
#   make screenshot        Regenerate docs/screenshot.png with Chromium.
#
# PYTHON=python3.13 selects the interpreter, JOBS=4 sets the number of cores, and WHEELS=DIR installs
# from a folder of wheels without a network.

VENV ?= .venv
PYTHON ?= $(shell .ci/find-python)
BIN = $(VENV)/bin
STAMP = $(VENV)/.complete
DATA_STAMP = $(VENV)/.data-libraries
AXE_STAMP = $(VENV)/.axe
MINIO_STAMP = $(VENV)/.minio
AZURITE_STAMP = $(VENV)/.azurite
CLIENTS_STAMP = $(VENV)/.api-clients
DOCS_STAMP = $(VENV)/.mkdocs
FUZZ_STAMP = $(VENV)/.fuzzer
SEED ?= 17
# These seeds have been seen clean, on CPython 3.11; a change of the code makes other plays of them.
SEEDS ?= 100
# No storm begins later than this.
MINUTES ?= 25
JOBS ?= $(shell $(BIN)/python -m tests.cores)
# Tests often wait for processes and timers, so there is one more worker than there are cores.
WORKERS = $$(($(JOBS) + 1))
# The branch recorder needs Python 3.14 or later.
COVERAGE_PYTHON ?= python3.14
PYTEST_OPTIONS = -q -n $(WORKERS) --dist worksteal --durations 15
PYTEST = $(BIN)/python -m pytest $(PYTEST_OPTIONS)
ALL_STAMPS = $(DATA_STAMP) $(AXE_STAMP) $(MINIO_STAMP) $(AZURITE_STAMP) $(CLIENTS_STAMP)

# Tests and storms start hundreds of interpreters: without byte code each would compile for seconds.
export PYTHONDONTWRITEBYTECODE =

.PHONY: demo test test-all test-releases test-deployments test-windows coverage measure-coverage \
  planted-bugs check format docs reference screenshot simulate corpus swarm storms fuzz bench \
  wheel lock clean

demo: $(STAMP)
	@$(BIN)/peerdisco demo $(ARGS)

test: $(DATA_STAMP)
	$(PYTEST) -m "quick and not slow" $(ARGS)

test-all: $(ALL_STAMPS)
	$(PYTEST) $(ARGS)
	$(if $(ARGS),,@$(MAKE) --no-print-directory storms)

coverage:
	@command -v $(COVERAGE_PYTHON) >/dev/null || { \
	  echo "make coverage needs Python 3.14 or later. Name it with COVERAGE_PYTHON=PATH."; exit 2; }
	@$(MAKE) --no-print-directory measure-coverage VENV=.venv-coverage PYTHON=$(COVERAGE_PYTHON)

measure-coverage: $(ALL_STAMPS)
	$(BIN)/python -m tests.branches.report $(PYTEST_OPTIONS) $(ARGS)

planted-bugs: $(DATA_STAMP)
	$(BIN)/python -m tests.plant_bugs --workers $(WORKERS) $(ARGS)

test-releases: $(DATA_STAMP)
	$(BIN)/python -m tests.released.judge $(PYTEST_OPTIONS) $(ARGS)

test-deployments: $(STAMP)
	$(BIN)/python -m pytest -q --durations 3 tests/deploy/real_services.py \
	  tests/deploy/real_machine.py $(ARGS)

test-windows: export WINDOWS ?= $(abspath $(VENV))/windows
test-windows: $(DATA_STAMP)
	tests/windows/install $(WINDOWS) $(BIN)/python
	$(BIN)/python -m pytest -q --durations 3 tests/windows/real_wine.py $(ARGS)

check: $(STAMP)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy

format: $(STAMP)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

docs: $(DOCS_STAMP)
	$(BIN)/mkdocs build

reference: $(DATA_STAMP)
	$(BIN)/python docs/reference/generate.py

screenshot: $(STAMP)
	$(BIN)/python -m tests.webui.screenshot docs/screenshot.png

simulate: $(STAMP)
	$(BIN)/peerdisco simulate run --seed $(SEED) $(ARGS)

corpus: $(STAMP)
	$(BIN)/peerdisco simulate corpus --jobs $(JOBS)

swarm: $(STAMP)
	$(BIN)/peerdisco simulate run --swarm --seeds $(SEEDS) --minutes $(MINUTES) \
	  --jobs $(JOBS) --repeat 0.02 --json

storms: corpus swarm

fuzz: MINUTES = 10
fuzz: $(DATA_STAMP) $(FUZZ_STAMP)
	@$(BIN)/python -m tests.fuzz.run --minutes $(MINUTES) --jobs $(JOBS) $(TARGETS)

bench: $(STAMP)
	@test -n "$(NAME)" || { echo "make bench NAME=... where NAME is one of:"; \
	  ls benchmarks | sed -n 's/^\([a-z][a-z_]*\)\.py$$/  \1/p'; exit 2; }
	@$(BIN)/python benchmarks/$(NAME).py $(ARGS)

wheel:
	@.ci/make-wheel "$(PYTHON)" "$(WHEELS)"

lock: $(STAMP)
	uv pip compile -q --universal --generate-hashes --no-emit-index-url --no-emit-find-links \
	  --no-header --python-version 3.11 --group dev --upgrade pyproject.toml -o requirements.lock

clean:
	test ! -e $(VENV)/.made-by-make || rm -rf $(VENV)
	rm -rf dist build .pytest_cache .mypy_cache .ruff_cache .hypothesis

# They may not be built for the newest Python yet, or not be among the WHEELS.
INSTALL_OPTIONAL = $(BIN)/python -m pip install -qq --disable-pip-version-check --only-binary :all: \
  $(if $(WHEELS),--no-index --find-links "$(WHEELS)") -r $< && touch $@

# A new lock makes a new environment, without these.
$(DATA_STAMP): tests/requirements.txt requirements.lock | $(STAMP)
	@$(INSTALL_OPTIONAL) || \
	  echo "The libraries of $< cannot be installed, so their tests are skipped." >&2

$(AXE_STAMP): requirements.lock | $(STAMP)
	@npm install --silent --ignore-scripts --no-save --prefix $(VENV) axe-core@4.14.1 && touch $@ || \
	  echo "axe-core cannot be installed, so the pages' accessibility is not tested." >&2

$(MINIO_STAMP): requirements.lock | $(STAMP)
	@micromamba create -qy -p $(abspath $(VENV))/minio -c conda-forge minio-server minio-client >/dev/null && touch $@ || \
	  echo "MinIO cannot be installed (it needs micromamba), so object stores are not tested." >&2

$(AZURITE_STAMP): requirements.lock | $(STAMP)
	@npm install --silent --ignore-scripts --no-save --prefix $(VENV)/azurite azurite@3.35.0 && touch $@ || \
	  echo "Azurite cannot be installed (it needs npm), so Azure is not tested." >&2

$(CLIENTS_STAMP): tests/api_clients.txt requirements.lock | $(STAMP)
	@rm -rf $(VENV)/api-clients
	@PIP_TARGET=$(VENV)/api-clients $(INSTALL_OPTIONAL) || \
	  echo "The clients of $< cannot be installed, so their errors are not tested." >&2

$(DOCS_STAMP): docs/requirements.txt requirements.lock | $(STAMP)
	@$(INSTALL_OPTIONAL)

$(FUZZ_STAMP): tests/fuzz/requirements.txt requirements.lock | $(STAMP)
	@$(INSTALL_OPTIONAL) || echo "atheris cannot be installed, so inputs are mutated blindly." >&2

# Other libraries are installed when the lock has changed; else only peerdisco itself is installed again.
$(STAMP): requirements.lock pyproject.toml $(wildcard peerdisco/native/*.[ch])
	@$(if $(filter requirements.lock,$?), \
	  .ci/make-venv "$(PYTHON)" "$(VENV)" "$(WHEELS)", \
	  $(BIN)/python -m pip install -qq --disable-pip-version-check --no-deps --no-build-isolation -e .)
	@touch $@
