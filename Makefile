# The commands of the project; `.ci/run` calls the same ones. `make help` lists them.

SHELL := /bin/bash
.DEFAULT_GOAL := help
# Stages take turns, because they share cargo's locks.
ifndef SIDE_BY_SIDE
.NOTPARALLEL:
endif

STAGE := scripts/stage.sh
# Tests, lints and the demo share one profile, so that libraries are compiled once.
PROFILE := quick
BUILT := $(abspath $(or $(CARGO_TARGET_DIR),target))/$(PROFILE)
# Starts servers for the command behind it.
FIXTURE := $(BUILT)/annulet-fixture
# The Python module is built as an extension, whichever interpreter is on the PATH.
export PYO3_BUILD_EXTENSION_MODULE := 1
export PYO3_NO_PYTHON := 1

# `short`, its two parts `first` and `rest`, or `long`. Every stage reads it, so
# `make test-cluster TIER=long` runs one stage in full.
TIER ?= short
export TIER
ifneq ($(filter-out first rest short long,$(TIER))$(words $(TIER)),1)
$(error TIER must be first, rest, short or long, not '$(TIER)')
endif
# $(call by_tier,SHORT,LONG)
by_tier = $(if $(filter long,$(TIER)),$(2),$(1))
# $(call by_part,FIRST,REST,WHOLE)
by_part = $(if $(filter first,$(TIER)),$(1),$(if $(filter rest,$(TIER)),$(2),$(3)))

# The native libraries. `full` is what ships, an optimised RocksDB and jemalloc, for the long tier,
# packages and benchmarks. `quick` saves their build in the demo, the lints and the short tier.
NEEDS_FULL := packages optimised test-packages test-deploy test-kubernetes
NATIVE := $(if $(filter $(NEEDS_FULL),$(MAKECMDGOALS)),full,$(call by_tier,quick,full))

# How much our crates are optimised. They compile twice as fast at level 0, which is enough for the
# demo and the first tier. Both levels share the compiled libraries.
OPT_LEVEL = $(call by_part,0,1,1)
cli quick-python tidy: OPT_LEVEL = $(if $(filter full,$(NATIVE)),1,0)
export CARGO_PROFILE_QUICK_OPT_LEVEL = $(OPT_LEVEL)

# One selection of packages and features for the demo and all tests, including the Python and Node
# modules. Another selection would compile the client again. The fault hooks are inert unless a test
# selects one.
EVERYTHING = --workspace --features annulet-tests/cluster,annulet-simulator/faults \
    $(if $(filter quick,$(NATIVE)),--no-default-features) \
    $(addprefix --exclude annulet-,bench-calls bench-peers fuzz swift swift-generator)

##@ Use

.PHONY: demo
demo: cli ## Start three local nodes, kill one and show its recovery
	ANNULET=$(BUILT)/annulet examples/demo.sh

# `--examples` selects no target, but turns on the features that the tests' dependencies need.
.PHONY: cli
cli: rocksdb ## Build the server and CLI into target/quick/annulet
	@$(STAGE) $@ cargo build --profile $(PROFILE) $(EVERYTHING) --bin annulet --examples

# rustdoc gets its own target directory, so that the site has no pages left by `lint-doc`.
.PHONY: docs
docs: setup-node quick-python ## Build the searchable manual and the API references into target/docs/site
	$(STAGE) $@-rust cargo doc --target-dir target/docs/rust --no-deps -p annulet \
	    --features tower-sessions
	$(STAGE) $@ scripts/docs.sh target/docs/rust/doc

.PHONY: cli-reference
cli-reference: cli ## Write the manual's command reference from the CLI's help
	python3 scripts/docs/cli_reference.py $(BUILT)/annulet

##@ Test

LARGE_STAGES := test-cluster test-simulator test-bench
# $(call run_tier,TIER)
run_tier = scripts/totals.sh $(1) $(MAKE) --no-print-directory --keep-going stages TIER=$(1)
.PHONY: test test-rest stages
test: ## The first tier: unit tests, conformance on real nodes, released data and a few seeds
	+@$(call run_tier,$(if $(filter file,$(origin TIER)),first,$(TIER)))
test-rest: ## The other tests that every change must pass; tests/README.md lists each suite
	+@$(call run_tier,rest)
stages: setup test-unit $(call by_part,,$(LARGE_STAGES),$(LARGE_STAGES)) waiting-stages

# Stages that mostly wait for their nodes run side by side. In the first tier, the simulator uses the
# cores meanwhile.
.PHONY: waiting-stages
waiting-stages: setup-rust built fetch python-module node-module
	@$(MAKE) $(call by_tier,SIDE_BY_SIDE=1 --jobs --output-sync,) $(addprefix --assume-old ,$^) \
	    $(call by_part,test-simulator test-cluster,,) test-python test-node test-compat

SIMULATION := test-simulator
PROCESSES := test-unit test-cluster test-python test-node test-compat test-openapi test-redis \
    test-regions
PACKAGING := test-packages test-deploy test-swift test-adapters-python test-adapters-node test-doc \
    test-sessions test-semver test-bench lint-doc docs
.PHONY: test-long test-long-simulation test-long-processes test-long-packaging
test-long: ## The three long commands in turn; resumes after a failure; FIRST_SEED=n sets the seed
	@scripts/long.sh $(SIMULATION) $(PROCESSES) $(PACKAGING)
test-long-simulation: ## Every seed of the simulator, and the large models
	@scripts/long.sh $(SIMULATION)
test-long-processes: ## Real nodes, clients and gateways, and released versions
	@scripts/long.sh $(PROCESSES)
test-long-packaging: ## Packages, source installs, deployments, Swift, adapters and documentation
	@scripts/long.sh $(PACKAGING)

.PHONY: programs built
programs: setup-build rocksdb
	$(STAGE) $@ cargo build --profile $(PROFILE) $(EVERYTHING) --lib --bins --examples
# The first tier has every unit test, so the rest builds only integration tests.
TEST_TARGETS = $(call by_part,--tests,--test '*',--tests)
built: setup-build rocksdb
	$(STAGE) $@ cargo build --profile $(PROFILE) $(EVERYTHING) --lib --bins $(TEST_TARGETS)

CLUSTER := binary_id(=annulet-tests::cluster)
SIMULATOR := package(=annulet-simulator)
# The first tier leaves out these integration tests, which are slow without optimisation.
REST := kind(test) & (binary(=program) | binary(=server) | binary(=properties) \
    | $(CLUSTER) & not test(/^conformance::/))
PART = $(call by_part,& not ($(REST)),& ($(REST)),)
NEXTEST = cargo nextest run --cargo-profile $(PROFILE) $(EVERYTHING) $(TEST_TARGETS) \
    --profile $(call by_tier,short,long --run-ignored all)
# ONLY narrows a stage with a nextest filter. Make must not expand the `$` of a regular expression.
SELECTED = $(if $(value ONLY),& ($(value ONLY)))
.PHONY: test-unit test-simulator test-cluster
test-unit: setup-rust built
	$(STAGE) $@ $(NEXTEST) \
	    -E 'not ($(SIMULATOR) | $(CLUSTER)) $(PART) $(SELECTED)'
# The first tier has the suites that run three seeds each, and leaves out replays, searches for faults
# and exhaustive checks. The rest runs every suite again, with more seeds.
FEW_SEEDS := (kind(lib) | test(/_every_(promise|guarantee)$$|_lose_nothing$$|::replicas_converge/))
# The long tier runs the simulator without the fault hooks, as the code ships, and then the faults.
# Full optimisation doubles its speed, which repays another build only there.
test-simulator: setup-rust built
ifeq ($(TIER),long)
	$(STAGE) $@ cargo nextest run --cargo-profile checked --profile long --run-ignored all \
	    -p annulet-simulator -E 'all() $(SELECTED)'
	$(STAGE) $@-faults $(NEXTEST) \
	    -E '$(SIMULATOR) & test(/faults/) $(SELECTED)'
else
	@: >$(BUILT)/stale-pins
	STALE_PINS=$(BUILT)/stale-pins $(STAGE) $@ $(NEXTEST) \
	    -E '$(SIMULATOR) $(call by_part,& $(FEW_SEEDS),,) $(SELECTED)'
	@cat $(BUILT)/stale-pins
endif
# A user namespace has no network, so `fetch` downloads what nextest reads.
# These tests mostly wait for timeouts and rebalances, so two of them share a core.
test-cluster: setup-rust built fetch
	$(STAGE) $@ $(call by_tier,,scripts/as-root.sh) $(NEXTEST) \
	    --test-threads $$((2 * $$(getconf _NPROCESSORS_ONLN))) -E '$(CLUSTER) $(PART) $(SELECTED)'

# The long tier tests the real wheel, whose module has no fault hooks.
.PHONY: python-module
python-module: setup-python programs
	$(STAGE) $@ scripts/python.sh $(call by_tier,copy,install) $(PROFILE)

.PHONY: node-module
node-module: setup-node programs
	$(STAGE) $@ scripts/node.sh copy $(PROFILE)

# $(call pytest_part,DIRECTORY,FILE) gives FILE to the first tier, and the other files to the rest.
pytest_part = $(call by_part,$(1)/$(2),$(1) --ignore $(1)/$(2),$(1))
.PHONY: test-python
test-python: python-module
	$(STAGE) $@ $(FIXTURE) scripts/python.sh run pytest \
	    $(call pytest_part,bindings/python,tests/test_conformance.py)

.PHONY: test-adapters-python
test-adapters-python: python-module
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python-adapters.sh

NODE_TESTS := $(patsubst bindings/node/%,%,$(wildcard bindings/node/test/*.test.mjs))
NODE_FIRST := test/conformance.test.mjs
.PHONY: test-node
test-node: node-module
ifneq ($(TIER),first)
	$(STAGE) $@-types scripts/node.sh run tsc
endif
	$(STAGE) $@ $(FIXTURE) scripts/node.sh run node --test --test-concurrency=1 --test-reporter=spec \
	    $(call by_part,$(NODE_FIRST),$(filter-out $(NODE_FIRST),$(NODE_TESTS)),$(NODE_TESTS))

.PHONY: test-adapters-node
test-adapters-node: node-module
	$(STAGE) $@-types scripts/node.sh adapters tsc
	$(STAGE) $@ $(FIXTURE) scripts/node.sh adapters npm test

.PHONY: test-sessions
test-sessions: python-module node-module
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python.sh run pytest tests/sessions

.PHONY: test-compat
test-compat: python-module node-module
	$(call by_tier,,$(STAGE) released scripts/released.sh)
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python.sh run pytest \
	    tests/compat $(call by_tier,-m '$(call by_part,first and,not first and,) not long',)

.PHONY: test-regions
test-regions: setup-rust python-module
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python.sh run pytest -rs tests/regions

.PHONY: test-bench
test-bench: setup-python
	$(STAGE) $@ scripts/python.sh run pytest -rs tests/benchmarks

.PHONY: test-semver
test-semver: setup-build
	$(STAGE) $@ scripts/semver.sh

.PHONY: test-openapi
test-openapi: setup-python programs
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/openapi.sh

.PHONY: test-redis
test-redis: setup programs
	$(STAGE) $@-lint scripts/redis.sh lint
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/redis.sh test

PACKAGE_TESTS := tests/deploy/packages
.PHONY: test-deploy
test-deploy: python-module
	ANNULET_BIN=$(BUILT)/annulet $(STAGE) $@ scripts/python.sh run pytest tests/deploy \
	    --ignore $(PACKAGE_TESTS) --ignore tests/deploy/kubernetes

.PHONY: test-kubernetes
test-kubernetes: python-module
	ANNULET_BIN=$(BUILT)/annulet PREBUILT_CLI=$(BUILT)/annulet $(STAGE) $@ scripts/kubernetes.sh \
	    scripts/python.sh run pytest tests/deploy/kubernetes

# The same packages as `make packages`, around the binaries of the tests.
.PHONY: test-packages
test-packages: export ANNULET_DIST := $(BUILT)/packages
test-packages: setup programs
	PACKAGE_PROFILE=$(PROFILE) PREBUILT_CLI=$(BUILT)/annulet $(STAGE) $@-build scripts/packages.sh
	$(STAGE) $@ scripts/python.sh run pytest $(PACKAGE_TESTS)

CROSS := aarch64-unknown-linux-gnu aarch64-unknown-linux-musl x86_64-unknown-linux-musl \
    x86_64-pc-windows-gnu
# A directory of packages from scripts/packages/cross.sh, to test them instead of building others.
CROSS_PACKAGES :=
CLIENTS := -p annulet -p annulet-python -p annulet-node
SERVER := -p annulet-cli --no-default-features
EMULATED := arm64-python arm64-node musl-node windows-python windows-node
PLATFORMS := test-platforms-check test-platforms-build $(addprefix test-platforms-,$(EMULATED))
.PHONY: test-platforms $(PLATFORMS)
test-platforms: $(PLATFORMS)
test-platforms-check: setup-python rocksdb
	$(STAGE) $@-linux scripts/cross.sh check aarch64-unknown-linux-gnu $(SERVER)
	$(STAGE) $@-macos scripts/cross.sh check aarch64-apple-darwin --target x86_64-apple-darwin \
	    $(CLIENTS) -p annulet-swift $(SERVER)
	$(STAGE) $@-musl scripts/cross.sh check aarch64-unknown-linux-musl $(CLIENTS)
	$(STAGE) $@-msvc scripts/cross.sh check x86_64-pc-windows-msvc $(CLIENTS)
test-platforms-build: setup-python setup-node
	rm -rf $(BUILT)/cross-packages
	ANNULET_DIST=$(BUILT)/cross-packages PACKAGE_PROFILE=$(PROFILE) \
	    $(STAGE) $@ scripts/packages/cross.sh $(CROSS)
# The nodes and their client get a network with nothing but loopback.
$(addprefix test-platforms-,$(EMULATED)): test-platforms-%: setup-python programs \
    $(if $(CROSS_PACKAGES),,test-platforms-build)
	tests/platforms/system.sh install $(firstword $(subst -, ,$*))
	$(STAGE) $@ tests/platforms/system.sh isolate $(FIXTURE) scripts/python.sh run \
	    python tests/platforms/run.py $(or $(CROSS_PACKAGES),$(BUILT)/cross-packages) $(subst -, ,$*)

.PHONY: test-swift
test-swift: programs
	$(STAGE) $@-generated scripts/swift.sh check $(PROFILE)
	$(STAGE) $@-build scripts/swift.sh install $(PROFILE)
	SWIFT_PACKAGE=examples/swift/sessions $(STAGE) $@-example scripts/swift.sh build
	$(STAGE) $@ $(FIXTURE) scripts/swift.sh test \
	    --disable-xctest --no-parallel -Xswiftc -warnings-as-errors
	@scripts/swift-changed.sh passed

.PHONY: test-doc
test-doc: programs
	$(STAGE) $@ $(FIXTURE) cargo test --profile $(PROFILE) $(EVERYTHING) --doc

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
	$(STAGE) $@ cargo test --profile $(PROFILE) $(EVERYTHING) \
	    $(addprefix --test ,$(basename $(notdir $(wildcard tests/repo-checks/tests/*))))

##@ Lint

.PHONY: lint
lint: lint-format lint-shell lint-lua lint-javascript lint-python lint-deny lint-clippy
lint: ## Formatting, linters, types and dependencies

.PHONY: lint-format lint-shell lint-lua lint-javascript lint-python lint-deny lint-clippy lint-doc
lint-format: setup-build
	$(STAGE) $@ cargo fmt --all --check
# Everything but what needs protoc, with all that only tests turn on. Lints link nothing, so
# libFuzzer need not be built: it is said to be elsewhere.
lint-clippy: setup-build rocksdb
	CUSTOM_LIBFUZZER_PATH=elsewhere/libfuzzer.a $(STAGE) $@ cargo clippy --profile $(PROFILE) \
	    --workspace --exclude annulet-bench-peers --lib --bins --tests --benches --examples \
	    --all-features -- -D warnings
lint-shell: setup-lint
	$(STAGE) $@ scripts/lint.sh shell
lint-lua: setup-lint
	$(STAGE) $@ luacheck --quiet --std lua51 --max-line-length 100 gateway/src
lint-javascript: setup-node
	$(STAGE) $@ scripts/lint.sh javascript
PYTHON := bindings/python examples scripts/docs scripts/packages scripts/pgo tests
lint-python: setup-python
	$(STAGE) $@ scripts/python.sh run ruff check $(PYTHON)
	$(STAGE) $@-format scripts/python.sh run ruff format --check $(PYTHON)
	$(STAGE) $@-types scripts/python.sh run mypy --config-file tests/compat/pyproject.toml
	$(STAGE) $@-benchmarks scripts/python.sh run mypy --config-file tests/benchmarks/pyproject.toml
	MYPYPATH=tests/support $(STAGE) $@-packages scripts/python.sh run mypy --strict \
	    scripts/docs scripts/packages $(PACKAGE_TESTS)/installs.py
	MYPYPATH=tests/support:bindings/python/python $(STAGE) $@-pgo scripts/python.sh run \
	    mypy --strict --follow-imports silent scripts/pgo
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
packages: setup $(if $(PACKAGE_PROFILE),rocksdb)
packages: ## Build the packages into dist/, then install and use each one
	$(STAGE) $@ scripts/packages.sh
	$(STAGE) $@-test scripts/python.sh run pytest $(PACKAGE_TESTS) \
	    $(addprefix --ignore $(PACKAGE_TESTS)/,test_sources.py test_walkthrough.py)

.PHONY: optimised
optimised: setup-python dist-cli ## Only the packages' binary, as target/dist/annulet, and wheel, in dist/
	$(STAGE) $@ scripts/packages/python.sh

.PHONY: quick-python
quick-python: setup-python programs ## Build the CLI, and install the Python client in target/python/venv
	scripts/python.sh copy $(PROFILE)

PREFIX ?= /usr/local
.PHONY: install-swift-lib
install-swift-lib: ## The native library of the Swift package, into PREFIX
	scripts/swift.sh install release "$(patsubst ~/%,$(HOME)/%,$(PREFIX))"

.PHONY: rocksdb
rocksdb: setup-build ## Download or compile RocksDB, once per machine; NATIVE=full optimises it
	@$(STAGE) $@ $(ROCKSDB_SH)

.PHONY: fetch
fetch: ## Download the dependencies; fails if Cargo.lock is out of date
	$(STAGE) $@ cargo fetch --locked

.PHONY: setup setup-build setup-rust setup-lint setup-python setup-node
setup: ## Install missing system packages as root, or list them
	@$(STAGE) $@ scripts/setup.sh
setup-build:
	@$(STAGE) $@ scripts/setup.sh --build
setup-rust:
	@$(STAGE) $@ scripts/setup.sh --rust
setup-python:
	@$(STAGE) $@ scripts/setup.sh --python
setup-node:
	@$(STAGE) $@ scripts/setup.sh --node
setup-lint:
	@$(STAGE) $@ scripts/setup.sh --lint

include tests/benchmarks/targets.mk

# Without these variables, cargo would compile RocksDB again inside target/.
ROCKSDB_SH := scripts/rocksdb.sh $(if $(filter quick,$(NATIVE)),--quick)
export ROCKSDB_LIB_DIR := $(shell $(ROCKSDB_SH) --print-dir)
ifeq ($(NATIVE),quick)
unexport ROCKSDB_STATIC
else
export ROCKSDB_STATIC := 1
endif

.PHONY: help
help:
	@awk 'BEGIN { FS = ":.*## " } \
	    /^##@/ { printf "\n%s\n", substr($$0, 5) } \
	    /^[a-z-]+:.*## / { if (!seen[$$1]++) printf "  make %-22s %s\n", $$1, $$2 }' \
	    $(MAKEFILE_LIST)
