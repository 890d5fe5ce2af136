# Every way to run, test and check Ostraka. Needs Python 3.15 and make; the rest is set up in .venv.
#
#   make serve [DIR=./data] [ARGS="--port 9000"]   run a store in the foreground
#   make cluster [DIR=./cluster] [ARGS="--nodes 6"]  run a whole cluster on loopback
#   make test  [TESTS=tests/unit] [PYTEST_ARGS=-x] unit, contract and functional tests
#   make faults [TESTS=tests/sim]                  an end-to-end test of each promise
#   make soak  [TESTS=tests/sim]                   matrices, mutations, new seeds and real peers
#   make kube-test [CONTEXT=kind-ostraka] [LAYOUT=3x4] [SCENARIO=upgrade]  the chart on Kubernetes
#   make kube-local [IMAGE=NAME:TAG]               a small store on kind, k3d, k3s or minikube
#   make flaky [TESTS=tests/unit] [RUNS=20]        repeat tests, print which failed
#   make check                                     format, lint, types, layers, fast tests
#   make lint                                      format, lint, types and layers
#   make docs  [DIR=./build/docs]                  the manual as a site; fails on a broken link
#   make sim SEEDS=20 [SEED=1]                     run the cluster simulator
#   make bench [ARGS=...]                          benchmarks, as a table and as JSON
#   make deb   [DIR=./dist]                        a Debian package for this Python and architecture
#   make dist  [DIR=./dist]                        the wheels and sdists of a release
#   make release [ARGS="soak endurance"]           every check of a release, in a fresh clone
#   make tools [SET=ci]                            install the programs that the tests need (Debian)
#   make lock                                      update the pinned versions in requirements/
#
# Stamp files in .venv record the set-up, which is repeated only when the pinned versions or the
# C sources change.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.ONESHELL:
.DELETE_ON_ERROR:
.PHONY: serve cluster test faults soak kube-test kube-local flaky check lint docs sim bench deb dist release tools lock clean

VENV := .venv
BIN := $(VENV)/bin
RUN_READY := $(VENV)/.ready-run
TEST_READY := $(VENV)/.ready-test
DOCS_READY := $(VENV)/.ready-docs
DOCS_PYTHON := $(VENV)/docs/bin/python
PIP_INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-input

TESTS ?= tests
PYTEST_ARGS ?=
# Each file runs on one worker, so that module fixtures start once. tests/conftest.py schedules slow
# files first. There are more workers than cores because many tests wait; on two cores, six are no
# faster than four.
TEST_WORKERS ?= 4
IN_PARALLEL := -n $(TEST_WORKERS) --dist loadfile --no-loadscope-reorder
RUNS ?= 20
FAST_TESTS := $(wildcard tests/unit tests/golden tests/contract tests/conformance tests/conventions) tests/monitoring/test_conventions.py

# A test run starts hundreds of processes. Without cached bytecode, each would compile the sources.
export PYTHONDONTWRITEBYTECODE :=

serve: $(RUN_READY)
	@exec $(BIN)/ostraka serve "$${DIR:-./data}" $${ARGS:-}

# Without `make tools` or the variable ETCD, this uses the old etcd of the test requirements.
cluster: $(TEST_READY)
	@exec $(BIN)/python -m tests.support.local_cluster "$${DIR:-./cluster}" $${ARGS:-}

test: $(TEST_READY)
	@$(BIN)/python -m pytest $(IN_PARALLEL) --durations 10 $(TESTS) $(PYTEST_ARGS)

faults: $(TEST_READY)
	@$(BIN)/python -m pytest -m faults $(IN_PARALLEL) --durations 10 $(TESTS) $(PYTEST_ARGS)

# After an interruption or a failure, the same command continues with the files that have not passed.
soak: $(TEST_READY)
	@$(BIN)/python -m pytest -m soak $(IN_PARALLEL) --resume -v --durations 10 $(TESTS) $(PYTEST_ARGS)

# With LAYOUT, SCENARIO or ARGS, this runs only scenarios, and not the other tests with the marker.
# Otherwise it continues after an interruption or a failure, like `make soak`.
kube-test: $(TEST_READY)
	@if [ -z "$${LAYOUT:-}$${SCENARIO:-}$${ARGS:-}" ]; then
	    exec $(BIN)/python -m pytest -m kube --resume -v -s $(TESTS) $(PYTEST_ARGS)
	fi
	exec $(BIN)/python -m tests.kube test --context "$${CONTEXT:-}" \
	    $${LAYOUT:+--layout $$LAYOUT} $${SCENARIO:+--scenario $$SCENARIO} $${ARGS:-}

kube-local:
	@exec helm/local.sh install $${ARGS:-}

flaky: $(TEST_READY)
	@$(BIN)/python -m tests.flaky --runs $(RUNS) $(IN_PARALLEL) $(TESTS) $(PYTEST_ARGS)

lint: $(TEST_READY)
	@$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports

check: lint
	@$(BIN)/python -m pytest -q -m "not slow and not faults and not soak and not kube" $(FAST_TESTS) $(PYTEST_ARGS)

# Every page is read again, because a changed heading can break a link on an unchanged page.
docs: $(DOCS_READY)
	@$(DOCS_PYTHON) -m sphinx --quiet --fail-on-warning --fresh-env --conf-dir ops/generators/site \
	    --doctree-dir $(VENV)/docs/doctrees . "$${DIR:-./build/docs}"
	echo "open $${DIR:-./build/docs}/index.html"

# Without SEED the seeds are random. A failing seed is printed and can be replayed exactly.
sim: $(TEST_READY)
	@exec $(BIN)/python -m tests.sim --seeds "$${SEEDS:-20}" $${SEED:+--seed "$$SEED"} $${ARGS:-}

bench: $(TEST_READY)
	@exec $(BIN)/python -m tests.bench $${ARGS:-}

# The Python that builds the package also runs it.
deb:
	@ops/packaging/debian/build.sh "$${PYTHON:-python3.15}" "$${DIR:-./dist}"

dist: $(RUN_READY)
	@ops/packaging/wheels/build.sh $(BIN)/python "$${DIR:-./dist}"

# This takes hours. After an interruption or a failure, the same command continues.
release:
	@exec "$${PYTHON:-python3}" -m tests.release $${ARGS:-}

# SET=ci leaves out what only `make soak` needs. tests/tools/recipes.py lists the programs.
tools:
	@exec "$${PYTHON:-python3}" -m tests.tools "$${SET:-all}"

# Run this by hand. It pins the newest allowed versions, for all platforms. Patroni runs on Debian's Python.
lock: $(BIN)/python
	@$(PIP_INSTALL) uv
	options=(--generate-hashes --universal --no-header --no-annotate --no-emit-index-url --upgrade --quiet)
	$(BIN)/uv pip compile pyproject.toml --extra build --extra notifications --extra cosi --extra postgres --extra ldap --extra test "$${options[@]}" -o requirements/test.txt
	$(BIN)/uv pip compile pyproject.toml --extra build --extra notifications --extra cosi --extra postgres --extra ldap "$${options[@]}" -c requirements/test.txt -o requirements/all.txt
	$(BIN)/uv pip compile pyproject.toml --extra build "$${options[@]}" -c requirements/test.txt -o requirements/run.txt
	$(BIN)/uv pip compile --group docs "$${options[@]}" -o requirements/docs.txt
	$(BIN)/uv pip compile <(echo 'patroni[etcd3,psycopg2-binary]') "$${options[@]}" --python-version 3.11 -o tests/tools/patroni.txt

clean:
	@rm -rf $(VENV) build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache gateway/s3/*.so

IS_USABLE := import ensurepip, sqlite3, ssl, sys, venv; sys.exit(sys.version_info < (3, 15))
$(BIN)/python:
	@for python in $${PYTHON:-python3.15 python3}; do
	    "$$python" -c "$(IS_USABLE)" 2>/dev/null || continue
	    echo "setting up $(VENV) with $$("$$python" --version) ($$python)"
	    exec "$$python" -m venv $(VENV)
	done
	echo "Ostraka needs Python 3.15 with the venv module; set PYTHON to one" >&2
	exit 1

# Versions and hashes are pinned; the project itself is linked in place, without a second resolver
# or an unpinned build environment.
$(RUN_READY): requirements/run.txt pyproject.toml $(wildcard gateway/s3/*.[ch]) | $(BIN)/python
	@$(PIP_INSTALL) --require-hashes -r requirements/run.txt
	$(PIP_INSTALL) --no-deps --no-build-isolation --editable .
	touch $@

$(TEST_READY): requirements/test.txt pyproject.toml | $(RUN_READY)
	@$(PIP_INSTALL) --require-hashes -r requirements/test.txt
	touch $@

$(DOCS_READY): requirements/docs.txt | $(BIN)/python
	@$(BIN)/python -m venv --without-pip $(VENV)/docs
	$(BIN)/python -m pip --python $(DOCS_PYTHON) install --quiet --disable-pip-version-check --no-input --require-hashes -r $<
	touch $@
