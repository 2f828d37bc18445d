# The commands of the project; `.ci/run` calls the same ones. `make help` lists them.

SHELL := /bin/bash
.DEFAULT_GOAL := help
# Stages take turns: they share cargo's locks, and each one's seconds are recorded.
.NOTPARALLEL:

# RocksDB is linked from an archive that `make rocksdb` builds once per machine. A cargo call
# without these two variables would compile it again, inside target/.
export ROCKSDB_LIB_DIR := $(shell scripts/rocksdb.sh --print-dir)
export ROCKSDB_STATIC := 1

STAGE := scripts/stage.sh
# Tests, lints and the demo share one profile, so that libraries are compiled once.
PROFILE := quick
BUILT := $(abspath $(or $(CARGO_TARGET_DIR),target))/$(PROFILE)
# Starts servers for the command behind it.
SCENE := $(BUILT)/annulet-scene
# The Python module is built as an extension, whichever interpreter is on the PATH.
export PYO3_BUILD_EXTENSION_MODULE := 1
export PYO3_NO_PYTHON := 1

##@ Use

.PHONY: demo
demo: rocksdb ## Start three local nodes, kill one and show its recovery
	cargo build --profile $(PROFILE) -p annulet-cli
	ANNULET=$(BUILT)/annulet examples/demo.sh

# rustdoc gets its own target directory, so that the site has no pages left by `lint-doc`.
.PHONY: docs
docs: quick-python ## Build the searchable manual and the API references into target/docs/site
	$(STAGE) $@-rust cargo doc --target-dir target/docs/rust --no-deps -p annulet \
	    --features tower-sessions
	$(STAGE) $@ scripts/docs.sh $(BUILT)/annulet target/docs/rust/doc

##@ Benchmark

# The runner reads its other variables from the environment. Bash would change SECONDS on the way,
# and its default in this file is that of `make fuzz`.
COMPARE := PYTHONPATH=tests/support:tests/benchmarks exec python3 -m compare
BENCH_SECONDS = $(if $(filter file,$(origin SECONDS)),,$(addprefix --seconds ,$(SECONDS)))
# Make must not expand the `$` of a regular expression.
override ROWS := $(value ROWS)
export ROWS
BLOCKING := $(filter blocking,$(or $(SUITES),blocking))
.PHONY: bench bench-report bench-programs bench-redis-py
bench: $(if $(BLOCKING),bench-redis-py)
bench: $(if $(BIN_DIR),,bench-programs) ## Compare with other stores; ARGS=--help lists the options
	@$(COMPARE) $(BENCH_SECONDS) $(ARGS)
bench-report: ## Print the tables and draw the chart of the last `make bench` again
	@$(COMPARE) --report
# The peers' client needs protoc. Without the client, the runner names the peers that it skips.
bench-programs: rocksdb
	cargo build --release -p annulet-cli
	if [[ -n "$${STORES-all}" ]] && command -v protoc >/dev/null; then \
	    cargo build --release -p annulet-bench-peers; fi
	$(if $(BLOCKING),$(if $(PACKAGE_DIR),,scripts/python.sh install release))
bench-redis-py:
	scripts/python.sh run pip install --quiet --disable-pip-version-check --upgrade \
	    --target target/python/bench --requirement bindings/python/bench/requirements-django.txt

.PHONY: bench-tails
bench-tails: rocksdb ## Tail latency with a slow or stopped node
	cargo build --release -p annulet-cli
	cargo bench -p annulet-tests --features cluster --bench tails

.PHONY: bench-overload
bench-overload: rocksdb ## Useful throughput under overload
	cargo build --release -p annulet-cli
	cargo bench -p annulet-tests --features cluster --bench overload

.PHONY: bench-moves
bench-moves: rocksdb ## The speed of a rebalance and its effect on clients
	cargo build --release -p annulet-cli
	cargo bench -p annulet-tests --features cluster --bench moves

.PHONY: bench-contended
bench-contended: rocksdb ## Contention on one key of a strong bucket
	cargo build --release -p annulet-cli
	cargo bench -p annulet-tests --features cluster --bench contended

.PHONY: bench-bindings
bench-bindings: release-bindings ## The Python, Node and Swift clients, compared with Redis clients
	@$(COMPARE).bindings speed $(BENCH_SECONDS)

.PHONY: bench-cache
bench-cache: setup rocksdb bench-redis-py
bench-cache: ## Eviction, near cache, watches and compression; CASES=hit-ratio runs one
	cargo build --release -p annulet-cli
	scripts/python.sh install release
	ANNULET_BIN=$(dir $(BUILT))release/annulet PYTHONPATH=tests/support:tests/benchmarks:target/python/bench \
	    scripts/python.sh run python -u -m cache $(CASES) $(addprefix --scale ,$(SCALE))

.PHONY: bench-django
bench-django: setup rocksdb bench-redis-py
bench-django: ## Django's cache API, beside its Redis backend; ARGS="--seconds 1"
	cargo build --release -p annulet-cli
	scripts/python.sh install release
	ANNULET_BIN=$(dir $(BUILT))release/annulet PYTHONPATH=tests/support:tests/benchmarks:target/python/bench \
	    scripts/python.sh run python bindings/python/bench/django_cache.py $(ARGS)

.PHONY: bench-redis
bench-redis: $(if $(BIN_DIR)$(ANNULET_BIN),,rocksdb)
bench-redis: ## The gateway's Redis protocol, beside Valkey and Kvrocks
	$(if $(BIN_DIR)$(ANNULET_BIN),,cargo build --release -p annulet-cli)
	@$(COMPARE).gateway $(BENCH_SECONDS) $(ARGS)

.PHONY: bench-memory
bench-memory: release-bindings ## Client memory over two million operations
	@$(COMPARE).bindings memory

# These use the `quick` profile: it keeps the assertions, and the released version that
# `bench-storage` compares with is built with it.
MEASURE := ANNULET_BIN=$(BUILT)/annulet PYTHONPATH=tests/support scripts/python.sh run python -u
.PHONY: bench-storage bench-backup soak
bench-storage: quick-python ## Disk space, small scans and repair traffic; CASES=buckets runs one
	$(MEASURE) tests/benchmarks/storage.py $(CASES) $(addprefix --scale ,$(SCALE))
bench-backup: quick-python ## Time and memory of backup and restore; SIZES="100 1000" in MB
	$(MEASURE) tests/benchmarks/backup.py $(SIZES)
soak: quick-python ## A session store with restarts, for 20 minutes or MINUTES; plots disk use
	scripts/python.sh run pip install --quiet --disable-pip-version-check \
	    --requirement tests/benchmarks/requirements.txt
	$(MEASURE) tests/benchmarks/soak.py $(addprefix --minutes ,$(MINUTES)) $(addprefix --rate ,$(RATE))

.PHONY: release-bindings
release-bindings: setup rocksdb
	cargo build --release -p annulet-cli
	scripts/python.sh install release
	scripts/node.sh install release
	scripts/swift.sh install release
	SWIFT_PACKAGE=bindings/swift/bench SWIFT_CONFIGURATION=release scripts/swift.sh build

.PHONY: scale scale-processes
scale: ## The planner and the simulated control plane with up to 50,000 servers
	cargo bench -p annulet-ring -p annulet-simulator --bench scale --bench control
scale-processes: built ## Kill 10 of 100 nodes, heal and restart; at most 30 min and 10 GiB
	$(STAGE) $@ $(BUILT)/annulet-hundred

.PHONY: bench-setup
bench-setup: ## Install the stores the benchmark compares with
	scripts/setup.sh --bench
	scripts/tool.sh valkey-server
	scripts/tool.sh kvrocks

##@ Test

# `quick` or `long`. Every stage reads it, so `make test-cluster TIER=long` runs one stage in full.
TIER ?= quick
export TIER
# $(call by_tier,QUICK,LONG)
by_tier = $(if $(filter long,$(TIER)),$(2),$(1))

.PHONY: test test-long
QUICK_STAGES := test-unit test-cluster test-python test-node test-compat test-bench
LONG_STAGES := test-adapters-python test-adapters-node test-doc test-swift test-semver \
    test-openapi test-redis test-deploy test-packages lint-doc docs
test: setup $(QUICK_STAGES) test-simulator ## The quick tier: what every change must pass
# Tests of real processes mostly wait, so the simulator runs beside them at the lowest priority.
test-long: setup built ## Every test, from a random seed; FIRST_SEED=n repeats a run
	@seed=$${FIRST_SEED:-$$((RANDOM << 15 | RANDOM))}; echo "FIRST_SEED=$$seed"; \
	    long="$(MAKE) --keep-going -o built -o quick-python TIER=long"; \
	    long+=" FIRST_SEED=$$seed PROPTEST_RNG_SEED=$$seed"; \
	    printf '%s\n' "19 $$long test-simulator" "0 $$long $(QUICK_STAGES) $(LONG_STAGES)" | \
	        xargs -L 1 -P 2 nice -n || \
	    { echo "To repeat these seeds: make test-long FIRST_SEED=$$seed"; exit 1; }

# One cargo call builds all tests, the program and the Python and Node modules. Separate calls would
# enable different features and compile the client again. The fault hooks are inert unless a test
# selects one.
EVERYTHING := --workspace --features annulet-tests/cluster,annulet-simulator/faults \
    $(addprefix --exclude annulet-,bench-peers fuzz swift swift-generator)
.PHONY: built
built: setup-rust rocksdb
	$(STAGE) $@ cargo build --profile $(PROFILE) $(EVERYTHING) --lib --bins --tests

# .config/nextest.toml selects the tests of each tier.
NEXTEST := cargo nextest run --cargo-profile $(PROFILE) $(EVERYTHING) --profile $(TIER)
.PHONY: test-unit test-simulator test-cluster
test-unit: built ## Unit and integration tests of the crates, and the repository checks
	$(STAGE) $@ $(NEXTEST) -E 'not (package(=annulet-simulator) | binary_id(=annulet-tests::cluster))'
# The long tier runs the simulator without the fault hooks, as the code ships, and then the faults.
# Full optimisation doubles its speed, which repays another build only there.
test-simulator: built ## Simulated clusters, models and deliberate faults; SEEDS=n runs n seeds
ifeq ($(TIER),long)
	$(STAGE) $@ cargo nextest run --cargo-profile checked --profile long -p annulet-simulator
	$(STAGE) $@-faults $(NEXTEST) -E 'package(=annulet-simulator) & test(/faults/)'
else
	$(STAGE) $@ $(NEXTEST) -E 'package(=annulet-simulator)'
endif
test-cluster: built ## Real server processes
	$(STAGE) $@ $(NEXTEST) -E 'binary_id(=annulet-tests::cluster)'

# The long tier tests the real wheel, whose module has no fault hooks.
.PHONY: python-module
python-module: setup built
	$(STAGE) $@ scripts/python.sh $(call by_tier,copy,install) $(PROFILE)

.PHONY: node-module
node-module: setup built
	$(STAGE) $@ scripts/node.sh copy $(PROFILE)

.PHONY: test-python
test-python: python-module ## The Python package, against real servers
	$(STAGE) $@ $(SCENE) scripts/python.sh run pytest bindings/python

.PHONY: test-adapters-python
test-adapters-python: python-module ## Upstream suites of the Python adapters, Gunicorn and Celery
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python-adapters.sh

.PHONY: test-node
test-node: node-module ## The Node package, against real servers
	$(STAGE) $@-types scripts/node.sh run tsc
	$(STAGE) $@ $(SCENE) scripts/node.sh run sh -c \
	    'node --test --test-concurrency=1 --test-reporter=spec test/*.test.mjs'

.PHONY: test-adapters-node
test-adapters-node: node-module ## The Keyv and Express stores, with frameworks installed from npm
	$(STAGE) $@-types scripts/node.sh adapters tsc
	$(STAGE) $@ $(SCENE) scripts/node.sh adapters npm test

.PHONY: test-compat
test-compat: python-module node-module ## Compatibility with released data, names and programs
	$(call by_tier,,$(STAGE) released scripts/released.sh)
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python.sh run pytest tests/compat \
	    $(call by_tier,-m 'not long',)

.PHONY: test-bench
test-bench: setup ## The calculations and reports of the benchmark runner
	$(STAGE) $@ scripts/python.sh run pytest tests/benchmarks

.PHONY: test-semver
test-semver: setup-rust ## The Rust API against those of the releases
	$(STAGE) $@ scripts/semver.sh

.PHONY: test-openapi
test-openapi: built ## The gateway against its OpenAPI document, with schemathesis
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/openapi.sh

.PHONY: test-redis
test-redis: setup built ## The gateway's Redis protocol, with real clients and beside Valkey
	$(STAGE) $@-lint scripts/redis.sh lint
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/redis.sh test

PACKAGE_TESTS := tests/deploy/packages
.PHONY: test-deploy
test-deploy: python-module ## Setup, containers, the dashboard, monitoring and S3, with real tools
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python.sh run pytest tests/deploy \
	    --ignore $(PACKAGE_TESTS)

# The same packages as `make packages`, around the binaries of the tests.
.PHONY: test-packages
test-packages: export ANNULET_DIST := $(BUILT)/packages
test-packages: setup built ## The packages, installs from git, and a new user's walk-through
	PACKAGE_PROFILE=$(PROFILE) PREBUILT_CLI=$(BUILT)/annulet $(STAGE) $@-build scripts/packages.sh
	$(STAGE) $@ scripts/python.sh run pytest $(PACKAGE_TESTS)

.PHONY: test-swift
test-swift: built ## The Swift package, against real servers
	$(STAGE) $@-generated scripts/swift.sh check $(PROFILE)
	$(STAGE) $@-build scripts/swift.sh install $(PROFILE)
	SWIFT_PACKAGE=examples/swift/sessions $(STAGE) $@-example scripts/swift.sh build
	$(STAGE) $@ $(SCENE) scripts/swift.sh test \
	    --disable-xctest --no-parallel -Xswiftc -warnings-as-errors
	@scripts/swift-changed.sh passed

.PHONY: test-doc
test-doc: built ## Examples in the documentation of the crates, the client's against real servers
	$(STAGE) $@ $(SCENE) cargo test --profile $(PROFILE) $(EVERYTHING) --doc

# What the fuzzer finds stays in target/ until `fuzz-merge` is asked for.
SECONDS ?= 60
TARGET ?=
.PHONY: fuzz fuzz-merge fuzz-seeds
fuzz: rocksdb ## Fuzz all decoders for SECONDS together, or TARGET alone
	$(STAGE) $@ scripts/fuzz.sh run $(SECONDS) $(TARGET)
fuzz-merge: rocksdb ## Add new inputs to the corpus if they increase coverage
	$(STAGE) $@ scripts/fuzz.sh merge $(TARGET)
fuzz-seeds: rocksdb ## Regenerate the seed corpus after a format change
	WRITE_SEEDS=1 cargo test --profile $(PROFILE) -p annulet-tests --test hostile_bytes \
	    the_corpus_holds_every_seed

.PHONY: tidy
tidy: setup-build ## Repository checks: sizes, links, pure crates, binding parity
	$(STAGE) $@ cargo test --profile $(PROFILE) -p annulet-repo-checks

##@ Lint

.PHONY: lint
lint: lint-format lint-shell lint-javascript lint-python lint-deny lint-clippy
lint: ## Formatting, linters, types and dependencies

.PHONY: lint-format lint-shell lint-javascript lint-python lint-deny lint-clippy lint-doc
lint-format: setup-lint
	$(STAGE) $@ cargo fmt --all --check
# Everything but what needs protoc, with all that only tests turn on. Lints link nothing, so
# libFuzzer need not be built: it is said to be elsewhere.
lint-clippy: setup-lint rocksdb
	CUSTOM_LIBFUZZER_PATH=elsewhere/libfuzzer.a $(STAGE) $@ cargo clippy --profile $(PROFILE) \
	    --workspace --exclude annulet-bench-peers --lib --bins --tests --benches --examples \
	    --all-features -- -D warnings
lint-shell: setup-lint
	$(STAGE) $@ scripts/lint.sh shell
lint-javascript: setup
	$(STAGE) $@ scripts/lint.sh javascript
PYTHON := bindings/python examples scripts/docs scripts/packages tests
lint-python: setup-lint
	$(STAGE) $@ scripts/python.sh run ruff check $(PYTHON)
	$(STAGE) $@-format scripts/python.sh run ruff format --check $(PYTHON)
	$(STAGE) $@-types scripts/python.sh run mypy --config-file tests/compat/pyproject.toml
	$(STAGE) $@-benchmarks scripts/python.sh run mypy --config-file tests/benchmarks/pyproject.toml
	MYPYPATH=tests/support $(STAGE) $@-packages scripts/python.sh run mypy --strict \
	    scripts/docs scripts/packages $(PACKAGE_TESTS)/installs.py
lint-deny: setup-lint
	$(STAGE) $@ cargo deny --all-features check bans licenses sources
# With private items: a module's text may name its internals, and those links are checked as well.
lint-doc: rocksdb
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" \
	    $(STAGE) $@ cargo doc --profile $(PROFILE) --no-deps --document-private-items \
	    -p annulet $(addprefix -p annulet-,coordinator protocol ring replica history)

.PHONY: fmt
fmt: ## Format the code
	cargo fmt --all
	scripts/python.sh run ruff format $(PYTHON)

##@ Build

.PHONY: packages
packages: setup rocksdb ## Build the packages into dist/, then install and use each one
	$(STAGE) $@ scripts/packages.sh
	$(STAGE) $@-test scripts/python.sh run pytest $(PACKAGE_TESTS) \
	    $(addprefix --ignore $(PACKAGE_TESTS)/,test_sources.py test_walkthrough.py)

.PHONY: quick-python
quick-python: setup rocksdb ## Build the CLI, and install the Python client in target/python/venv
	cargo build --profile $(PROFILE) -p annulet-cli
	scripts/python.sh install $(PROFILE)

PREFIX ?= /usr/local
.PHONY: install-swift-lib
install-swift-lib: setup-build ## The native library of the Swift package, into PREFIX
	scripts/swift.sh install release "$(patsubst ~/%,$(HOME)/%,$(PREFIX))"

.PHONY: rocksdb
rocksdb: setup-build ## Build RocksDB's archive, once per machine
	@$(STAGE) $@ scripts/rocksdb.sh

.PHONY: fetch
fetch: ## Download the dependencies; fails if Cargo.lock is out of date
	$(STAGE) $@ cargo fetch --locked

.PHONY: setup setup-build setup-rust setup-lint
setup: ## Install missing system packages as root, or list them
	@$(STAGE) $@ scripts/setup.sh
setup-build:
	@$(STAGE) $@ scripts/setup.sh --build
setup-rust:
	@$(STAGE) $@ scripts/setup.sh --rust
setup-lint:
	@$(STAGE) $@ scripts/setup.sh --lint

.PHONY: help
help: ## List the commands
	@awk 'BEGIN { FS = ":.*## " } \
	    /^##@/ { printf "\n%s\n", substr($$0, 5) } \
	    /^[a-z-]+:.*## / { if (!seen[$$1]++) printf "  make %-20s %s\n", $$1, $$2 }' Makefile
