# Run `make help` for a list of the targets. Each target installs what it needs into .venv.

VENV ?= .venv
PYTHON ?= $(shell .ci/find-python)
JOBS ?= $(shell $(BIN)/python -m tests.cores)
SINCE ?= HEAD
SEED ?= 17
SEEDS ?= 100
MINUTES ?= 10

BIN = $(VENV)/bin
# Tests often wait for processes and timers, so there is one more worker than there are cores.
WORKERS = $$(($(JOBS) + 1))
PYTEST_OPTIONS = -q -n $(WORKERS) --dist worksteal --durations 15
PYTEST = $(BIN)/python -m pytest $(PYTEST_OPTIONS)

# A stamp is an empty file which records that something has been installed.
STAMP = $(VENV)/.complete
LINT_STAMP = $(VENV)/.linters
QUICK_STAMP = $(VENV)/.quick-libraries
DATA_STAMP = $(VENV)/.data-libraries
AXE_STAMP = $(VENV)/.axe
MINIO_STAMP = $(VENV)/.minio
AZURITE_STAMP = $(VENV)/.azurite
CLIENTS_STAMP = $(VENV)/.api-clients
DOCS_STAMP = $(VENV)/.mkdocs
FUZZ_STAMP = $(VENV)/.fuzzer
OPENAPI_STAMP = $(VENV)/.openapi-tools
HEAT_STAMP = $(VENV)/.heat
TOOL_STAMPS = $(AXE_STAMP) $(MINIO_STAMP) $(AZURITE_STAMP)
ALL_STAMPS = $(DATA_STAMP) $(TOOL_STAMPS) $(CLIENTS_STAMP)

# The tests start hundreds of interpreters, and each would otherwise compile the source again.
export PYTHONDONTWRITEBYTECODE =

.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)

## Everyday work

demo: $(STAMP) ## Run a job on three real daemons, and kill one of them.
	@$(BIN)/peerdisco demo $(ARGS)

test: $(QUICK_STAMP) ## Run the quick tests. ARGS="-x tests/gossip" is passed on to pytest.
	$(PYTEST) --tier quick $(ARGS)

test-changed: $(ALL_STAMPS) ## Run all tests of the folders that have changed SINCE=COMMIT.
	@$(BIN)/python -m tests.changed "$(SINCE)" $(PYTEST_OPTIONS) $(ARGS)

check: $(LINT_STAMP) ## Check formatting, lint and types.
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy

format: $(LINT_STAMP) ## Format the code, and fix simple lint errors.
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

help: ## List the targets.
	@awk -F ':.* ## ' '/^## / { print "\n" substr($$0, 4) ":" } \
	  /^[a-z-]+:.* ## / { printf "  %-17s %s\n", $$1, $$2 }' Makefile
	@echo
	@echo "PYTHON=python3.15 selects the interpreter of a new .venv. JOBS=4 sets the number of cores."
	@echo "WHEELS=DIR installs from a folder of wheels, without a network."

## Longer checks

release-check: ## Run every check, as root on Debian. PARTS=--list lists the parts.
	@.ci/release-check $(PARTS)

test-ci: $(ALL_STAMPS) ## Run the tests that CI runs after the quick tests.
	$(PYTEST) --tier ci $(ARGS)

test-tools: $(TOOL_STAMPS) ## Install MinIO, Azurite and axe-core for the longer tests.

test-all: $(ALL_STAMPS) ## Run the tests of all tiers. Without ARGS, also run the simulations.
	$(PYTEST) $(ARGS)
	$(if $(ARGS),,@$(MAKE) --no-print-directory corpus swarm)

test-releases: $(ALL_STAMPS) ## Run the tests of the last release. ARGS=--sample runs only a few.
	$(BIN)/python -m tests.released.judge $(PYTEST_OPTIONS) $(ARGS)

test-deployments: $(DATA_STAMP) ## Test the Dockerfile, Slurm and a bare host, as root on Debian.
	$(BIN)/python -m pytest -q --durations 3 tests/deploy/real_services.py \
	  tests/deploy/real_machine.py $(ARGS)

test-cloud: export HEAT = $(abspath $(VENV))/heat
test-cloud: $(DATA_STAMP) $(HEAT_STAMP) ## Test the cloud-init and Heat files, as root on Debian.
	$(BIN)/python -m pytest -q --durations 3 tests/deploy/real_heat.py \
	  tests/deploy/real_ubuntu_tools.py tests/deploy/real_cloud_init.py $(ARGS)

test-openapi: export OPENAPI_TOOLS = $(abspath $(VENV))/openapi-tools
test-openapi: $(STAMP) $(OPENAPI_STAMP) ## Test the REST API with generated requests, as root.
	unshare --net sh -c 'ip link set lo up && exec "$$@"' - \
	  $(BIN)/python -m pytest -q tests/peerdisco/node/api/openapi/real_tools.py $(ARGS)

test-tensors: export TENSOR_LIBRARIES = torch jax ml_dtypes
test-tensors: $(QUICK_STAMP) ## Test results of PyTorch and JAX, after installing them.
	$(PIP) torch jax
	$(BIN)/python -m pytest -q tests/peerdisco/dataset/test_returned_tensors.py $(ARGS)

test-windows: export WINDOWS ?= $(abspath $(VENV))/windows
test-windows: $(DATA_STAMP) ## Test a Windows client under Wine, as root on Debian.
	tests/windows/install $(WINDOWS) $(BIN)/python
	$(BIN)/python -m pytest -q --durations 3 tests/windows/real_wine.py $(ARGS)

test-arm: export ARM ?= $(abspath $(VENV))/arm
test-arm: $(DATA_STAMP) ## Test an emulated arm64 node, on Debian with Linux 6.7 or later.
	tests/arm/install $(ARM) $(BIN)/python
	tests/arm/emulate $(BIN)/python -m pytest -q --durations 3 tests/arm/real_emulator.py $(ARGS)

coverage: $(ALL_STAMPS) ## Measure which branches each tier of tests reaches.
	$(BIN)/python -m tests.branches.report $(PYTEST_OPTIONS) $(ARGS)

planted-bugs: $(QUICK_STAMP) ## Check that `make test` finds the bugs in tests/planted_bugs.toml.
	$(BIN)/python -m tests.plant_bugs --workers $(WORKERS) $(ARGS)

fuzz: $(DATA_STAMP) $(FUZZ_STAMP) ## Fuzz each parser for MINUTES=10. TARGETS=native selects one.
	@$(BIN)/python -m tests.fuzz.run --minutes $(MINUTES) --jobs $(JOBS) $(TARGETS)

bench: $(if $(filter commit,$(NAME)),$(MINIO_STAMP))
bench: $(if $(NAME),$(DATA_STAMP)) ## Run a benchmark, such as NAME=raft. Without NAME, list the benchmarks.
	@test -n "$(NAME)" || { echo "make bench NAME=... where NAME is one of:"; \
	  ls benchmarks | sed -n 's/^\([a-z][a-z_]*\)\.py$$/  \1/p'; exit 2; }
	@$(BIN)/python benchmarks/$(NAME).py $(ARGS)

## Simulation

simulate: $(STAMP) ## Simulate one cluster. SEED=17 selects its failures.
	$(BIN)/peerdisco simulate run --seed $(SEED) $(ARGS)

swarm: $(STAMP) ## Simulate SEEDS=100 clusters with different workloads and failures.
	$(BIN)/peerdisco simulate run --swarm --seeds $(SEEDS) --jobs $(JOBS) --repeat 0.02 --json $(ARGS)

corpus: $(STAMP) ## Replay the saved simulations that have revealed bugs.
	$(BIN)/peerdisco simulate corpus --jobs $(JOBS)

storms: corpus swarm ## Run both `make corpus` and `make swarm`.

## Generated files

docs: $(DOCS_STAMP) ## Build the documentation site in build/site.
	$(BIN)/mkdocs build

reference: $(QUICK_STAMP) ## Regenerate docs/reference/ from help texts and docstrings.
	$(BIN)/python docs/reference/generate.py

screenshot: $(STAMP) ## Regenerate docs/screenshot.png with Chromium.
	@command -v chromium >/dev/null || { echo "Run: sudo apt-get install chromium" >&2; exit 1; }
	$(BIN)/python -m tests.webui.screenshot docs/screenshot.png

wheel: ## Build the wheel in dist/.
	@.ci/make-wheel "$(PYTHON)" "$(WHEELS)"

LOCK = $(BIN)/uv pip compile -q --universal --generate-hashes --no-emit-index-url \
  --no-emit-find-links --no-header --python-version 3.14 --upgrade

lock: $(STAMP) ## Upgrade the locked versions of the dependencies and the linters.
	$(LOCK) --group dev pyproject.toml -o requirements.lock
	$(LOCK) --group lint -c requirements.lock -o .ci/lint.lock

clean: ## Delete .venv, the caches and all build output.
	test ! -e $(VENV)/.made-by-make || rm -rf $(VENV)
	rm -rf dist build .pytest_cache .mypy_cache .ruff_cache .hypothesis

# Installation. A changed lock file recreates the environment, so every stamp depends on that file.

PIP = $(BIN)/python -m pip install -qq --disable-pip-version-check --no-compile
INSTALL = $(PIP) --only-binary :all: $(if $(WHEELS),--no-index --find-links "$(WHEELS)") -r $< \
  && touch $@
# An optional dependency may be unavailable for a new Python, or without a network. Only CI fails.
skip = { echo "Cannot install $(1). The tests that need it cannot run." >&2; \
  test "$(PEERDISCO_EXTRAS)" != required; }

$(STAMP): requirements.lock pyproject.toml $(wildcard peerdisco/native/*.[ch])
	@$(if $(filter requirements.lock,$?), \
	  .ci/make-venv "$(PYTHON)" "$(VENV)" "$(WHEELS)", \
	  $(PIP) --no-deps --no-build-isolation -e .)
	@touch $@

$(LINT_STAMP): .ci/lint.lock requirements.lock | $(STAMP)
	@$(INSTALL)

$(QUICK_STAMP): tests/requirements-quick.txt requirements.lock | $(STAMP)
	@$(INSTALL) || $(call skip,$<)

$(DATA_STAMP): tests/requirements.txt $(QUICK_STAMP)
	@$(INSTALL) || $(call skip,$<)

$(AXE_STAMP): requirements.lock | $(STAMP)
	@npm install --silent --ignore-scripts --no-save --prefix $(VENV) axe-core@4.14.2 \
	  && touch $@ || $(call skip,axe-core with npm)

$(MINIO_STAMP): requirements.lock | $(STAMP)
	@micromamba create -qy -p $(abspath $(VENV))/minio -c conda-forge minio-server minio-client \
	  >/dev/null && touch $@ || $(call skip,MinIO with micromamba)

$(AZURITE_STAMP): requirements.lock | $(STAMP)
	@npm install --silent --ignore-scripts --no-save --prefix $(VENV)/azurite azurite@3.38.0 \
	  && touch $@ || $(call skip,Azurite with npm)

# These clients have their own folder, so they cannot conflict with the other libraries.
$(CLIENTS_STAMP): PIP += --no-warn-conflicts
$(CLIENTS_STAMP): tests/api_clients.txt requirements.lock | $(STAMP)
	@rm -rf $(VENV)/api-clients
	@PIP_TARGET=$(VENV)/api-clients $(INSTALL) || $(call skip,$<)

$(OPENAPI_STAMP): tests/peerdisco/node/api/openapi/requirements.txt requirements.lock | $(STAMP)
	@$(VENV)/bin/python -m venv --clear $(VENV)/openapi-tools
	@$(subst $(BIN)/python,$(VENV)/openapi-tools/bin/python,$(INSTALL))

# Some of Heat's dependencies have no wheels.
$(HEAT_STAMP): tests/deploy/heat_requirements.txt requirements.lock | $(STAMP)
	@$(BIN)/python -m venv --clear $(VENV)/heat
	@$(subst $(BIN)/python,$(VENV)/heat/bin/python,$(PIP)) -r $< && touch $@

$(DOCS_STAMP): docs/requirements.txt requirements.lock | $(STAMP)
	@$(INSTALL)

$(FUZZ_STAMP): tests/fuzz/requirements.txt requirements.lock | $(STAMP)
	@$(INSTALL) || echo "Cannot install atheris, so the fuzzer runs without coverage feedback." >&2
