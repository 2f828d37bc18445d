# The benchmark and scale targets of the root Makefile.

##@ Benchmark

# Every benchmark links the native libraries that ship, whichever profile it uses.
ifneq ($(filter bench% scale% dist-cli release-cli tune-cli,$(MAKECMDGOALS)),)
NATIVE := full
endif

# `dist` measures the packages' build, and `release` that of an install from source. `tune` is close
# to `release`, and rebuilds far sooner.
BUILD := dist
# Cargo would rebuild every crate that reads an OUT_DIR of its own.
unexport BUILD OUT_DIR
ifneq ($(filter-out dist release tune,$(BUILD))$(words $(BUILD)),1)
$(error BUILD must be dist, release or tune, not '$(BUILD)')
endif
MEASURED := $(dir $(BUILT))$(BUILD)
# $(call install_client,LANGUAGE) builds a client, and installs it for tests.
install_client = $(if $(filter dist,$(BUILD)),scripts/pgo.sh $(1)) scripts/$(1).sh install $(BUILD)
.PHONY: dist-cli release-cli tune-cli
dist-cli: setup-build
	$(STAGE) $@ scripts/pgo.sh cli scripts/packages/build-cli.sh
release-cli: rocksdb ## Build the optimised server and CLI into target/release/annulet
	$(STAGE) $@ cargo build --release -p annulet-cli
tune-cli: rocksdb ## The same for speed work, into target/tune/annulet; benchmarks take BUILD=tune
	$(STAGE) $@ cargo build --profile tune -p annulet-cli

# Each word of CASES is GROUP or GROUP/CASE. Any other word is a case of `compare`.
BENCH_GROUPS := compare calls redis requests cache groups cold steady maintenance faults regions \
    backup overload contended memory
qualify = $(if $(filter $(BENCH_GROUPS),$(1))$(findstring /,$(1)),,compare/)$(1)
NAMED := $(or $(foreach word,$(CASES),$(call qualify,$(word))),compare)
NAMED_GROUPS := $(foreach word,$(NAMED),$(firstword $(subst /, ,$(word))))
ifneq ($(and $(filter bench,$(MAKECMDGOALS)),$(filter-out $(BENCH_GROUPS),$(NAMED_GROUPS))),)
$(error CASES must name groups of: $(BENCH_GROUPS))
endif
# $(call cases,GROUP) is empty for the whole group.
cases = $(if $(filter $(1),$(NAMED)),,$(patsubst $(1)/%,%,$(filter $(1)/%,$(NAMED))))
# $(call includes,GROUP,CASE)
includes = $(filter $(2),$(or $(call cases,$(1)),$(2)))

.PHONY: bench $(addprefix measure-,$(BENCH_GROUPS))
bench: ## Compare with other stores, or run CASES="steady/ttl cold"; see tests/benchmarks/README.md
bench: $(addprefix measure-,$(NAMED_GROUPS))

# The runner reads its other variables from the environment. Bash would change SECONDS on the way,
# and its default in the Makefile is that of `make fuzz`.
COMPARE := $(if $(filter-out dist,$(BUILD)),BIN_DIR=$(or $(BIN_DIR),$(MEASURED))) \
    OUT_DIR='$(OUT_DIR)' PYTHONPATH=tests/support:tests/benchmarks exec python3 -m compare
BENCH_SECONDS = $(if $(filter file,$(origin SECONDS)),,$(addprefix --seconds ,$(SECONDS)))
# Make must not expand the `$` of a regular expression.
override ROWS := $(value ROWS)
export ROWS
# Runs Python with the installed client.
BENCH_PYTHON := ANNULET_BIN=$(or $(ANNULET_BIN),$(MEASURED)/annulet) \
    PYTHONPATH=tests/support:tests/benchmarks:target/python/bench scripts/python.sh run python -u
BENCH_CLI := $(if $(ANNULET_BIN),,$(BUILD)-cli)
SCALED := $(addprefix --scale ,$(SCALE))

BLOCKING := $(call includes,compare,blocking)
.PHONY: bench-report bench-programs bench-redis-py
measure-compare: $(if $(BLOCKING),bench-redis-py) $(if $(BIN_DIR),,bench-programs)
	@SUITES='$(call cases,compare)' $(COMPARE) $(BENCH_SECONDS) $(ARGS)
bench-report:
	@SUITES= $(COMPARE) --report
# The peers' client needs protoc. Without the client, the runner names the peers that it skips.
bench-programs: $(BUILD)-cli
	if [[ -n "$${STORES-all}" ]] && command -v protoc >/dev/null; then \
	    cargo build --profile $(BUILD) -p annulet-bench-peers; fi
	$(if $(BLOCKING),$(if $(PACKAGE_DIR),,$(call install_client,python)))
bench-redis-py:
	scripts/python.sh run pip install --quiet --disable-pip-version-check --upgrade \
	    --target target/python/bench --requirement bindings/python/bench/requirements-django.txt

measure-redis: $(if $(BIN_DIR),,$(BENCH_CLI))
	@$(COMPARE).gateway $(BENCH_SECONDS) $(ARGS)

# $(call times,INTERFACE...) is empty unless `calls` times one of them.
times = $(call includes,calls,$(1))
measure-calls: setup $(BENCH_CLI) bench-redis-py
	$(call install_client,python)
	$(if $(call times,node keyv express-rate-limit),$(call install_client,node))
	$(if $(call times,rust),cargo build --profile $(BUILD) -p annulet-bench-calls)
	$(if $(call times,swift),if scripts/swift-env.sh path; then $(call install_client,swift) && \
	    SWIFT_PACKAGE=bindings/swift/bench SWIFT_CONFIGURATION=release scripts/swift.sh build; fi)
	$(BENCH_PYTHON) -m calls $(call cases,calls) $(SCALED) \
	    $(addprefix --rounds ,$(ROUNDS)) $(addprefix --seed ,$(SEED))

measure-requests: setup $(BENCH_CLI) bench-redis-py
	$(call install_client,python)
	$(BENCH_PYTHON) bindings/python/bench/django_requests.py $(ARGS)

measure-cache measure-groups measure-regions: measure-%: setup $(BENCH_CLI) bench-redis-py
	$(call install_client,python)
	$(BENCH_PYTHON) -m $* $(call cases,$*) $(SCALED)

measure-cold: $(BENCH_CLI)
	cargo build --profile $(BUILD) -p annulet-bench-peers
	$(BENCH_PYTHON) -m cold $(call cases,cold) $(SCALED)

measure-steady: $(BENCH_CLI) setup-python $(if $(call includes,steady,sessions),quick-python)
	scripts/python.sh run pip install --quiet --disable-pip-version-check \
	    --requirement tests/benchmarks/requirements.txt
	$(BENCH_PYTHON) -m steady $(call cases,steady) \
	    $(addprefix --minutes ,$(MINUTES)) $(addprefix --rate ,$(RATE)) $(if $(NODES),--nodes $(NODES)) \
	    $(if $(STORES),--stores $(STORES))

measure-maintenance: setup-python $(BENCH_CLI)
	$(call install_client,python)
	$(BENCH_PYTHON) -m maintenance $(call cases,maintenance) $(SCALED)

measure-faults: setup-python $(BENCH_CLI)
	$(if $(call includes,faults,writer),$(call install_client,python))
	$(BENCH_PYTHON) -m faults $(call cases,faults) $(SCALED)

measure-backup: quick-python $(BENCH_CLI)
	$(BENCH_PYTHON) tests/benchmarks/backup.py $(call cases,backup)

measure-overload measure-contended: measure-%: rocksdb $(BUILD)-cli
	cargo bench --profile $(BUILD) -p annulet-tests --features cluster --bench $*

measure-memory: setup $(BUILD)-cli
	$(if $(call includes,memory,python),$(call install_client,python))
	$(if $(call includes,memory,node),$(call install_client,node))
ifneq ($(call includes,memory,swift),)
	$(call install_client,swift)
	SWIFT_PACKAGE=bindings/swift/bench SWIFT_CONFIGURATION=release scripts/swift.sh build
endif
	@LANGUAGES='$(call cases,memory)' $(COMPARE).leaks

.PHONY: scale scale-processes
scale: ## The planner and the simulated control plane with up to 50,000 servers
	cargo bench --profile $(BUILD) -p annulet-ring -p annulet-simulator --bench scale --bench control
scale-processes: programs ## Kill 10 of 100 nodes, heal and restart; at most 30 min and 10 GiB
	$(STAGE) $@ $(BUILT)/annulet-hundred

.PHONY: bench-setup
bench-setup: ## Install the stores that the benchmarks compare with
	scripts/setup.sh --bench
	scripts/tool.sh valkey-server
	scripts/tool.sh kvrocks
