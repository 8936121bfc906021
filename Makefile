# One command for each habit. Every target makes its own virtual environment when there is none,
# and adds what it needs to one that is there.
#   make demo             the main job on three real daemons, one of which is killed
#   make test             enough to trust a change: all but the slow tests
#   make test-all         also what is slow by nature: browser, sshd, MinIO, Azurite, rolling upgrades,
#                         most losses of real nodes, crash points, storms and the kept schedules
#   make test-fast        only the tests that start no daemon
#   make test-releases    the tests of earlier releases, against this code; ARGS=--sample for a few
#   make test-deployments the Dockerfile under buildah, real Slurm, a bare host; as root on Debian
# ARGS="-x tests/gossip" goes to pytest, and then only pytest runs.
#   make check            format, lint and types
#   make simulate SEED=17 one seeded cluster make bench NAME=walking
#   make storms SEEDS=100 100 clusters under seeded disasters, and every schedule ever kept
#   make fuzz             our parsers on mutated input, then the differential tests, 10 minutes each
# MINUTES=1 is for each target, TARGETS="native unpickler" chooses among tests/fuzz/targets/ and
# "differential".
#   make reference        docs/reference/, from help texts and docstrings
#   make screenshot       docs/screenshot.png, with Chromium
# PYTHON=python3.13 chooses the interpreter, WHEELS=DIR installs without a network.

VENV ?= .venv
PYTHON ?= $(shell .ci/find-python)
BIN = $(VENV)/bin
STAMP = $(VENV)/.complete
DATA_STAMP = $(VENV)/.data-libraries
AXE_STAMP = $(VENV)/.axe
MINIO_STAMP = $(VENV)/.minio
AZURITE_STAMP = $(VENV)/.azurite
CLIENTS_STAMP = $(VENV)/.api-clients
FUZZ_STAMP = $(VENV)/.fuzzer
SEED ?= 17
# These seeds have been seen clean, on CPython 3.11; a change of the code makes other plays of them.
SEEDS ?= 100
# No storm begins later than this.
MINUTES ?= 25
# Processors. Tests wait for processes and timers of theirs, so one more runs at a time.
JOBS ?= 2
PYTEST_OPTIONS = -q -n $$(($(JOBS) + 1)) --dist worksteal --durations 15
PYTEST = $(BIN)/python -m pytest $(PYTEST_OPTIONS)
WITH_DAEMONS = peerdisco/end_to_end examples released simulations

# Tests and storms start hundreds of interpreters: without byte code each would compile for seconds.
export PYTHONDONTWRITEBYTECODE =

.PHONY: demo test test-all test-fast test-releases test-deployments check format reference \
  screenshot simulate corpus swarm storms fuzz bench wheel lock clean

demo: $(STAMP)
	@$(BIN)/peerdisco demo $(ARGS)

test: $(DATA_STAMP)
	$(PYTEST) -m "not slow" $(ARGS)

test-all: $(DATA_STAMP) $(AXE_STAMP) $(MINIO_STAMP) $(AZURITE_STAMP) $(CLIENTS_STAMP)
	$(PYTEST) $(ARGS)
	$(if $(ARGS),,@$(MAKE) --no-print-directory storms)

test-fast: $(STAMP)
	$(PYTEST) -m "not slow" $(WITH_DAEMONS:%=--ignore tests/%) $(ARGS)

test-releases: $(DATA_STAMP)
	$(BIN)/python -m tests.released.judge $(PYTEST_OPTIONS) $(ARGS)

test-deployments: $(STAMP)
	$(BIN)/python -m pytest -q --durations 3 tests/deploy/real_services.py \
	  tests/deploy/real_machine.py $(ARGS)

check: $(STAMP)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy

format: $(STAMP)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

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

$(FUZZ_STAMP): tests/fuzz/requirements.txt requirements.lock | $(STAMP)
	@$(INSTALL_OPTIONAL) || echo "atheris cannot be installed, so inputs are mutated blindly." >&2

# Other libraries are installed when the lock has changed; else only peerdisco itself is installed again.
$(STAMP): requirements.lock pyproject.toml $(wildcard peerdisco/native/*.[ch])
	@$(if $(filter requirements.lock,$?), \
	  .ci/make-venv "$(PYTHON)" "$(VENV)" "$(WHEELS)", \
	  $(BIN)/python -m pip install -qq --disable-pip-version-check --no-deps --no-build-isolation -e .)
	@touch $@
