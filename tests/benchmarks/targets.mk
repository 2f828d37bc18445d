# The benchmark and scale targets of the root Makefile.

##@ Benchmark

# Every benchmark links the native libraries that ship, whichever profile it uses.
ifneq ($(filter bench% soak scale% release-bindings dist-cli release-cli tune-cli,$(MAKECMDGOALS)),)
NATIVE := full
endif

# `dist` measures the packages' build, and `release` that of an install from source. `tune` is close
# to `release`, and rebuilds far sooner.
BUILD := dist
unexport BUILD
ifneq ($(filter-out dist release tune,$(BUILD))$(words $(BUILD)),1)
$(error BUILD must be dist, release or tune, not '$(BUILD)')
endif
MEASURED := $(dir $(BUILT))$(BUILD)
# The build of the benchmarks that gain nothing from `dist`.
PLAIN := $(subst dist,release,$(BUILD))
# $(call install_client,LANGUAGE) builds a client, and installs it for tests.
install_client = $(if $(filter dist,$(BUILD)),scripts/pgo.sh $(1)) scripts/$(1).sh install $(BUILD)
.PHONY: dist-cli release-cli tune-cli
dist-cli: setup-build
	$(STAGE) $@ scripts/pgo.sh cli scripts/packages/build-cli.sh
release-cli: rocksdb ## Build the optimised server and CLI into target/release/annulet
	$(STAGE) $@ cargo build --release -p annulet-cli
tune-cli: rocksdb ## The same for speed work, into target/tune/annulet; benchmarks take BUILD=tune
	$(STAGE) $@ cargo build --profile tune -p annulet-cli

# The runner reads its other variables from the environment. Bash would change SECONDS on the way,
# and its default in the Makefile is that of `make fuzz`.
COMPARE := $(if $(filter-out dist,$(BUILD)),BIN_DIR=$(or $(BIN_DIR),$(MEASURED))) \
    PYTHONPATH=tests/support:tests/benchmarks exec python3 -m compare
BENCH_SECONDS = $(if $(filter file,$(origin SECONDS)),,$(addprefix --seconds ,$(SECONDS)))
# Make must not expand the `$` of a regular expression.
override ROWS := $(value ROWS)
export ROWS
# CASES selects the cases of every benchmark. SUITES, SIZES and LANGUAGES are other names for it.
export SUITES ?= $(CASES)
export LANGUAGES ?= $(CASES)
SIZES ?= $(CASES)
BLOCKING := $(filter blocking,$(or $(SUITES),blocking))
.PHONY: bench bench-report bench-programs bench-redis-py
bench: $(if $(BLOCKING),bench-redis-py)
bench: $(if $(BIN_DIR),,bench-programs) ## Compare with other stores; ARGS=--help lists the options
	@$(COMPARE) $(BENCH_SECONDS) $(ARGS)
bench-report: ## Print the tables and draw the chart of the last `make bench` again
	@$(COMPARE) --report
# The peers' client needs protoc. Without the client, the runner names the peers that it skips.
bench-programs: $(BUILD)-cli
	if [[ -n "$${STORES-all}" ]] && command -v protoc >/dev/null; then \
	    cargo build --profile $(BUILD) -p annulet-bench-peers; fi
	$(if $(BLOCKING),$(if $(PACKAGE_DIR),,$(call install_client,python)))
bench-redis-py:
	scripts/python.sh run pip install --quiet --disable-pip-version-check --upgrade \
	    --target target/python/bench --requirement bindings/python/bench/requirements-django.txt

.PHONY: bench-maintenance
bench-maintenance: setup-python $(if $(ANNULET_BIN),,$(PLAIN)-cli)
bench-maintenance: ## Latency through a rebalance and beside neighbors; CASES=join runs one
	scripts/python.sh install $(PLAIN)
	ANNULET_BIN=$(or $(ANNULET_BIN),$(dir $(BUILT))$(PLAIN)/annulet) \
	    PYTHONPATH=tests/support:tests/benchmarks scripts/python.sh run \
	    python -u -m maintenance $(CASES) $(addprefix --scale ,$(SCALE))

.PHONY: bench-tails
bench-tails: rocksdb $(BUILD)-cli ## Tail latency with a slow or stopped node
	cargo bench --profile $(BUILD) -p annulet-tests --features cluster --bench tails

.PHONY: bench-overload
bench-overload: rocksdb $(BUILD)-cli ## Useful throughput under overload
	cargo bench --profile $(BUILD) -p annulet-tests --features cluster --bench overload

.PHONY: bench-moves
bench-moves: rocksdb $(BUILD)-cli ## The rate of streaming and of a rebuild; CASES=rebuild runs one
	cargo bench --profile $(BUILD) -p annulet-tests --features cluster --bench moves -- $(CASES)

.PHONY: bench-contended
bench-contended: rocksdb $(BUILD)-cli ## Contention on one key of a strong bucket
	cargo bench --profile $(BUILD) -p annulet-tests --features cluster --bench contended

.PHONY: bench-bindings
bench-bindings: release-bindings ## The Python, Node and Swift clients, compared with Redis clients
	@$(COMPARE).bindings speed $(BENCH_SECONDS)

.PHONY: bench-cache
bench-cache: setup $(BUILD)-cli bench-redis-py
bench-cache: ## Eviction, near cache, watches and compression; CASES=hit-ratio runs one
	$(call install_client,python)
	ANNULET_BIN=$(MEASURED)/annulet PYTHONPATH=tests/support:tests/benchmarks:target/python/bench \
	    scripts/python.sh run python -u -m cache $(CASES) $(addprefix --scale ,$(SCALE))

# The disk dominates these figures, so a `release` build is enough.
.PHONY: bench-cold
bench-cold: $(PLAIN)-cli ## Data much larger than the cache, beside Kvrocks; CASES=recovery runs one
	cargo build --profile $(PLAIN) -p annulet-bench-peers
	ANNULET_BIN=$(dir $(BUILT))$(PLAIN)/annulet PYTHONPATH=tests/support:tests/benchmarks \
	    python3 -u -m cold $(CASES) $(addprefix --scale ,$(SCALE))

.PHONY: bench-regions
bench-regions: setup $(BUILD)-cli bench-redis-py
bench-regions: ## Three regions with a delay between them, as root; CASES=join runs one
	$(call install_client,python)
	ANNULET_BIN=$(MEASURED)/annulet PYTHONPATH=tests/support:tests/benchmarks:target/python/bench \
	    scripts/python.sh run python -u -m regions $(CASES) $(addprefix --scale ,$(SCALE))

.PHONY: bench-django
bench-django: setup $(BUILD)-cli bench-redis-py
bench-django: ## Django's cache API, beside its Redis backend; ARGS="--seconds 1"
	$(call install_client,python)
	ANNULET_BIN=$(MEASURED)/annulet PYTHONPATH=tests/support:tests/benchmarks:target/python/bench \
	    scripts/python.sh run python bindings/python/bench/django_cache.py $(ARGS)

.PHONY: bench-requests
bench-requests: setup $(BUILD)-cli bench-redis-py
bench-requests: ## Whole Django requests under Gunicorn, beside Redis; ARGS="--seconds 1"
	$(call install_client,python)
	ANNULET_BIN=$(MEASURED)/annulet PYTHONPATH=tests/support:tests/benchmarks:target/python/bench \
	    scripts/python.sh run python bindings/python/bench/django_requests.py $(ARGS)

.PHONY: bench-redis
bench-redis: $(if $(BIN_DIR)$(ANNULET_BIN),,$(BUILD)-cli)
bench-redis: ## The gateway's Redis protocol, beside Valkey and Kvrocks
	@$(COMPARE).gateway $(BENCH_SECONDS) $(ARGS)

.PHONY: bench-memory
bench-memory: release-bindings ## Client memory over two million operations
	@$(COMPARE).bindings memory

# By default, storage uses the `quick` profile, as does the release that it compares with.
STORAGE := $(or $(filter tune,$(BUILD)),$(PROFILE))
.PHONY: bench-storage bench-backup
bench-storage: quick-python $(filter tune-cli,$(BUILD)-cli)
bench-storage: ## Disk space, small scans and repair traffic; CASES=buckets runs one
	ANNULET_BIN=$(dir $(BUILT))$(STORAGE)/annulet PYTHONPATH=tests/support scripts/python.sh run \
	    python -u tests/benchmarks/storage.py $(CASES) $(addprefix --scale ,$(SCALE))
bench-backup: quick-python $(BUILD)-cli ## Time and memory of backup and restore; CASES="100 1000" in MB
	ANNULET_BIN=$(MEASURED)/annulet PYTHONPATH=tests/support scripts/python.sh run python -u \
	    tests/benchmarks/backup.py $(SIZES)

# RocksDB dominates these figures, so a `release` build is enough.
.PHONY: bench-steady soak
bench-steady: $(PLAIN)-cli setup-python $(if $(filter sessions,$(or $(CASES),sessions)),quick-python)
bench-steady: ## Sustained loads beside Kvrocks, with plots; CASES=ttl NODES=1 MINUTES=4 runs one
	scripts/python.sh run pip install --quiet --disable-pip-version-check \
	    --requirement tests/benchmarks/requirements.txt
	ANNULET_BIN=$(or $(ANNULET_BIN),$(dir $(BUILT))$(PLAIN)/annulet) \
	    PYTHONPATH=tests/support:tests/benchmarks scripts/python.sh run python -u -m steady $(CASES) \
	    $(addprefix --minutes ,$(MINUTES)) $(addprefix --rate ,$(RATE)) $(if $(NODES),--nodes $(NODES)) \
	    $(if $(STORES),--stores $(STORES))
soak:
	$(MAKE) bench-steady CASES=sessions

.PHONY: release-bindings
release-bindings: setup $(BUILD)-cli
	$(call install_client,python)
	$(call install_client,node)
	$(call install_client,swift)
	SWIFT_PACKAGE=bindings/swift/bench SWIFT_CONFIGURATION=release scripts/swift.sh build

.PHONY: scale scale-processes
scale: ## The planner and the simulated control plane with up to 50,000 servers
	cargo bench --profile $(BUILD) -p annulet-ring -p annulet-simulator --bench scale --bench control
scale-processes: programs ## Kill 10 of 100 nodes, heal and restart; at most 30 min and 10 GiB
	$(STAGE) $@ $(BUILT)/annulet-hundred

.PHONY: bench-setup
bench-setup: ## Install the stores the benchmark compares with
	scripts/setup.sh --bench
	scripts/tool.sh valkey-server
	scripts/tool.sh kvrocks
