# The checks and test suites. The Makefile at the root includes this file.
# $(SET_UP) installs what a suite needs: see environments.toml.

.PHONY: lint quick test test-all later-stages test-rust test-python test-fallbacks test-release test-chain coverage test-arrays test-datasets test-nfs test-engines test-llama test-lowest test-install test-programs test-gate test-oom test-files test-kernels test-rdma test-slurm test-hosts test-deployment test-zswap test-systemd test-gpu test-plugin check sim chaos fuzz

# The Python tests test the excluded crates.
TESTED_CRATES := --workspace --exclude weft-native --exclude weft-preload --exclude weft-run-server

CARGO_TEST := $(PYTHON) -m tests.cargo_test
PYTEST := $(PYTHON) -m pytest -q --numprocesses $(or $(WORKERS),3)
# SEEDS if it is set, one seed if only SEED is, and otherwise the default (1).
SEED_COUNT = $(or $(SEEDS),$(if $(SEED),1,$(1)))
SEED_OPTION = $(if $(SEED),--seed $(SEED))
# Compiles Weft, its packages and the folder (1) for a guest, whose emulated CPU would need minutes for it.
PRECOMPILE = $(PYTHON) -m compileall -q python/weft $(1) $(VENV)/lib >/dev/null || true

# The libraries of all tests, for running pytest directly.
.PHONY: $(BUILD)/tools
$(BUILD)/tools: build
	@$(SET_UP) tools

# Runs Cargo's command (1) with arguments (3) if its component (2) is installed. Rust's container image has neither.
WITH_COMPONENT = if cargo $(1) --version >/dev/null 2>&1; then cargo $(1) $(3); \
  else echo "weft: skipping cargo $(1), which is not installed (rustup component add $(2))"; fi

lint: build
	@$(SET_UP) short-tools
	@echo "weft: checking format, lint and types"
	@$(call WITH_COMPONENT,fmt,rustfmt,--all --check)
	@$(VENV)/bin/ruff format --quiet --check python harness tests benches examples docs/site/conf.py
	@$(VENV)/bin/ruff check --quiet python harness tests benches examples docs/site/conf.py
	@$(PYTHON) -m mypy

QUICK := tests/model tests/core tests/api tests/serve tests/coordinator tests/client

quick: lint  ## format, lint, types, and the tests of the rules, the coordinator and the client that start no process
	@$(PYTHON) -m pytest -q --numprocesses $(or $(WORKERS),auto) --suite short $(QUICK)

check: lint  ## format, lint, types, import rules
	@$(call WITH_COMPONENT,clippy,clippy,--quiet --workspace --all-targets -- -D warnings)
	@$(PYTHON) -m pytest -q tests/house

OLDER := WEFT_HIDE_KERNEL_FEATURES=after-5.10
WITHOUT_USERFAULTFD := WEFT_HIDE_KERNEL_FEATURES=userfaultfd PAGING_REQUIRED=
# The tests of a file share their fixtures. `check` runs tests/house.
BY_FILE := --dist loadfile --no-loadscope-reorder --ignore tests/house
# These Rust unit tests are simulations that take seconds each, so only test-all runs them.
SLOW_UNIT_TESTS := far_too_many_runs the_closest_runs size_comes_near each_of_300_threads clustered_faults_are_read_around \
  keeping_dirty_blocks prefetchers_on_recorded_traces
BUILD_RELEASE_LIBRARY := cargo build --quiet --release --package weft-preload

test: check  ## the checks, the unit tests, and one test on a real cluster for each feature; installs no system package
	@echo "weft: Rust unit tests"
	@$(CARGO_TEST) $(TESTED_CRATES) --lib -- $(addprefix --skip ,$(SLOW_UNIT_TESTS))
	@echo "weft: Python tests"
	@$(PYTEST) --suite short $(BY_FILE) --durations 10

LATER_STAGES := test-rust test-python test-fallbacks test-release test-lowest docs

test-all: test  ## what CI runs: make test, then the other Rust and Python tests; as root, installs Debian packages
	@for stage in $(LATER_STAGES); do $(MAKE) --no-print-directory $$stage; done

later-stages:
	@echo $(LATER_STAGES)

test-rust: build  ## the Rust tests that make test leaves out
	@$(SET_UP) tools gpu
	@echo "weft: the other Rust tests"
	@$(CARGO_TEST) $(TESTED_CRATES) --lib -- $(SLOW_UNIT_TESTS)
	@$(CARGO_TEST) $(TESTED_CRATES) --test '*'
	@$(CARGO_TEST) $(TESTED_CRATES) --doc

test-python: build  ## the Python tests that make test leaves out, except the long ones; as root, installs Debian packages
	@$(SET_UP) tools postgres gpu browser alerts terminal bus guests allocators mpi capture datasets cometbft
	@echo "weft: the other Python tests"
	@cargo test --quiet $(TESTED_CRATES) --no-run  # They use the examples and libraries that this builds.
	@# They often wait, so the release library is built meanwhile. If that fails, test-release reports why.
	@nice -n 19 $(BUILD_RELEASE_LIBRARY) --jobs 1 >/dev/null 2>&1 & trap "kill $$! 2>/dev/null || true" EXIT; \
	  $(PYTEST) --suite rest $(BY_FILE) --durations 30; wait

test-fallbacks: build  ## paging as on Linux 5.10, and without userfaultfd
	@$(SET_UP) tools
	@echo "weft: paging as on Linux 5.10"
	@$(OLDER) $(CARGO_TEST) $(TESTED_CRATES) $(addprefix --test ,flush lost_pages pinned_writes address_space)
	@$(OLDER) $(PYTEST) $(addprefix tests/process/,run/test_forked_children.py run/test_random_forks.py regions/test_far_memory.py)
	@echo "weft: paging without userfaultfd"
	@$(WITHOUT_USERFAULTFD) $(CARGO_TEST) --package weft-pager --tests

test-release: build  ## weft run with the release library, for an ordinary user, with the gate and eviction by copying; as root
	@$(SET_UP) short-tools
	@echo "weft: weft run with the release library"
	@$(BUILD_RELEASE_LIBRARY)
	@$(PYTHON) -m tests.release_library $(CARGO_TARGET_DIR)/release/libweft_preload.so

test-chain: build  ## Byzantine fault tolerant coordinators with the real CometBFT, which this installs with Go, then SEEDS=10 chaos runs; as root
	@$(SET_UP) tools cometbft
	@CHAIN_REQUIRED=1 $(PYTHON) -m pytest -q -m 'long or not long' tests/process/chain tests/conformance/test_cometbft.py tests/coordinator/test_chain_fuzzing.py
	@$(PYTHON) -m tests.chaos chain --seeds $(call SEED_COUNT,10) $(SEED_OPTION)

coverage: build  ## how much of the Python code the tests in one process run; browse .build/coverage/index.html
	@$(SET_UP) coverage
	@$(PYTHON) -m coverage run --branch --source python/weft --data-file $(BUILD)/coverage.data -m pytest -q -m 'not long and not process' tests
	@$(PYTHON) -m coverage html --quiet --data-file $(BUILD)/coverage.data --directory $(BUILD)/coverage
	@$(PYTHON) -m coverage report --data-file $(BUILD)/coverage.data | tail -n 1

test-lowest: build  ## the API, the journals and a whole cluster with the lowest versions declared
	@$(SET_UP) lowest
	@echo "weft: tests with the lowest versions declared"
	@$(BUILD)/lowest/bin/python -m pytest -q tests/api tests/serve tests/conformance/test_journals.py tests/process/transfers/test_region_transfers.py

# Without WHEEL=, this tests a wheel of the current profile, so that `make test-install` needs no release build.
test-install: build  ## installs the wheel with only its declared dependencies on PYTHONS="3.14 3.15", and runs the README's programs on each
	@$(SET_UP) tools
	@test -n "$(WHEEL)" || { rm -rf $(BUILD)/wheel; \
	  $(MATURIN) build --generate-stubs --profile $(PROFILE) --out $(BUILD)/wheel >$(BUILD)/wheel.log 2>&1 || { cat $(BUILD)/wheel.log; exit 1; }; }
	@$(PYTHON) -m tests.installation $(or $(WHEEL),$(BUILD)/wheel/*.whl) $(PYTHONS)

test-programs: build  ## over 200 Debian programs and the suites of CPython, Perl, PHP, SQLite, Redis, bash and glibc under weft run, then programs with half of their memory; as root, on Debian
	@$(SET_UP) tools programs
	@$(PYTHON) -m tests.suites.sweep
	@$(PYTHON) -m tests.suites
	@$(PYTHON) -m tests.suites.half_memory

test-gate: build  ## the sweep and suites of system calls without privileges, evicting all memory before each call; as root, on Debian; LTP=FOLDER adds the Linux Test Project, PARTS="sweep test_os ltp" selects
	@$(SET_UP) tools programs
	@test -n "$(PARTS)" || $(PYTHON) -m pytest -q tests/process/run/test_unprivileged_forks.py  # Optimization has broken these before.
	@$(PYTHON) -m tests.suites.without_privileges $(PARTS)

test-oom: PROFILE := release
test-oom: build  ## 20 jobs from public out-of-memory reports under weft run, in cgroups of 65% of their peaks; as root, on Debian; PARTS="jq saxon" selects
	@$(PYTHON) -m tests.suites.out_of_memory $(PARTS)

test-files: build  ## fsx and pjdfstest on a mounted folder, as root
	@$(SET_UP) tools file-suites
	@$(PYTHON) -m tests.process.file_suites $(BUILD)/suites/bin

test-engines: build  ## two vLLM engines on CPUs share a cache through LMCache; SGLang's host pool; NIXL, after `make nixl`
	@$(SET_UP) models
	@NIXL_PLUGIN_DIR="$(CURDIR)/$(NIXL)/plugins" $(BUILD)/models/bin/python -m tests.engines $(ENGINES)

test-llama: build  ## job placement on a real llama-server; needs micromamba
	@$(SET_UP) llama
	@PATH="$$PATH:$(CURDIR)/$(BUILD)/llama/bin" $(PYTHON) -m pytest -q -m long tests/process/cluster/test_engine_placement.py

test-arrays: build  ## arrays and shared values with Dask, Ray, joblib and PyTorch, whose workers are on a second machine, and SEEDS=1000 random files against their usual readers; as root
	@$(SET_UP) arrays
	@SEEDS=$(call SEED_COUNT,1000) SEED=$(SEED) $(BUILD)/arrays/bin/python -m pytest -q -m 'long or not long' tests/process/arrays/test_array_engines.py tests/process/arrays/test_shared_values.py tests/process/arrays/test_loading*.py tests/process/cluster/test_url_credentials.py tests/process/arrays/test_large_files.py tests/client/test_stored_values.py 'tests/process/manual/test_docstrings.py::test_example[Array.tensor]'

WITH_SOURCES := PATH="$$PATH:$(CURDIR)/$(BUILD)/seaweedfs/bin"

test-datasets: build  ## the dataset cache against its sources for SEEDS=1000, on eight hosts, in front of S3 and sshfs, and under PyTorch, zarr and h5py; as root, needs micromamba
	@$(SET_UP) arrays sources seaweedfs datasets
	@SEEDS=$(call SEED_COUNT,1000) SEED=$(SEED) $(WITH_SOURCES) $(BUILD)/arrays/bin/python -m pytest -q -m 'long or not long' tests/process/datasets/test_dataset_*.py

test-nfs: build  ## the dataset cache against the kernel's NFS server for SEEDS=5, in a guest
	@$(SET_UP) tools guests modules nfs
	@$(call PRECOMPILE,harness tests)
	@SEEDS=$(SEEDS) SEED=$(SEED) $(PYTHON) -m tests.kernels.nfs

test-slurm: build  ## weft job and weft run under Debian's Slurm on up to four machines, for users without privileges; as root
	@$(SET_UP) tools slurm capture
	@$(PYTHON) -m pytest -q -m long tests/process/deployment/test_slurm.py tests/process/deployment/test_slurm_run.py

test-hosts: build  ## the manual's commands for ufw, udev, nginx and Podman on simulated machines; as root
	@$(SET_UP) tools hosts
	@$(PYTHON) -m pytest -q -m long tests/process/deployment/test_host_setup.py

test-deployment: wheel  ## the manual's commands for the container image and for Kubernetes; as root, needs micromamba
	@$(SET_UP) tools hosts debootstrap kubernetes
	@PATH="$$PATH:$(CURDIR)/$(BUILD)/kubernetes/bin" $(PYTHON) -m pytest -q -m long tests/process/deployment/test_deployment.py

test-rdma: build  ## real verbs in guests whose kernel has RDMA in software: lanes and MPI in one, then regions, buffers and pagers between two; no device needed
	@$(SET_UP) guests verbs mpi
	@echo "weft: building the tests over real verbs"
	@cargo test --profile dev --no-run --package weft-verbs --package weft-engine --test soft_roce >$(BUILD)/soft_roce.log 2>&1 || { cat $(BUILD)/soft_roce.log; exit 1; }
	@$(call PRECOMPILE)
	@$(PYTHON) -m tests.hardware.rdma_guests $$(sed -n 's/.*Executable.*(\(.*\))/\1/p' $(BUILD)/soft_roce.log)
	@$(PYTHON) -m tests.hardware.mpi_over_rdma

test-zswap: build  ## weft run in a guest with cgroup v2: shared cgroups, OOM kills, and --swap with and without zswap
	@$(SET_UP) tools guests modules
	@$(call PRECOMPILE,harness)
	@$(PYTHON) -m harness.guests -- $(PYTHON) -m tests.hardware.jobs_in_cgroup_v2
	@$(PYTHON) -m harness.guests -- $(PYTHON) -m tests.hardware.swap_behind_zswap

test-kernels: build  ## paging and fork as an ordinary user, in guests with Debian's 5.10 and 6.1; KERNELS=5.10 and PARTS="readme rust pager ranges hosts forks gate sweep" select
	@$(SET_UP) tools guests modules sweep
	@$(PYTHON) -m tests.kernels.suite $(addprefix --kernel ,$(KERNELS)) $(OPTIONS) $(PARTS)

test-systemd: build  ## the manual's systemd services, in a guest
	@$(SET_UP) tools guests modules systemd
	@$(call PRECOMPILE,harness)
	@$(PYTHON) -m harness.guests -- $(PYTHON) -m tests.hardware.systemd_services

# Without a GPU, everything but the kernel's hardware tests runs on a double of CUDA's driver.
test-gpu: build  ## GPU memory of 8 B to 1 GiB between two processes; on a GPU where there is one
	@$(SET_UP) gpu
	@if $(PYTHON) -c 'import ctypes, sys; sys.exit(ctypes.CDLL("libcuda.so.1").cuInit(0))' 2>/dev/null; \
	  then echo "weft: testing on this machine's GPU"; export WEFT_CUDA_LIBRARY=libcuda.so.1; \
	  else echo "weft: no GPU here; testing on a double of its driver, and skipping what needs a real one"; fi; \
	  $(PYTHON) -m pytest -q -m 'long or not long' tests/hardware tests/dataplane/test_gpu_transfers.py tests/process/transfers/test_gpu_processes.py

# NVIDIA's Socket transport on loopback, unless PLUGIN names another library.
NET_PLUGIN = $(or $(PLUGIN),$(abspath $(BUILD))/nccl/socket.so)
FOR_NET_PLUGIN = $(if $(PLUGIN),,NCCL_SOCKET_IFNAME=lo)

test-plugin: build libweft  ## the transfer tests over NVIDIA's Socket transport, or over the NCCL network plugin PLUGIN=PATH
	@$(SET_UP) tools $(if $(PLUGIN),,nccl)
	@if $(PYTHON) -c 'import ctypes, sys; sys.exit(ctypes.CDLL("libcuda.so.1").cuInit(0))' 2>/dev/null; \
	  then export WEFT_CUDA_LIBRARY=libcuda.so.1; fi; \
	  $(FOR_NET_PLUGIN) WEFT_TEST_NET_PLUGIN=$(NET_PLUGIN) $(PYTHON) -m pytest -q -m 'long or not long' -k tcpx \
	  tests/process/transfers tests/dataplane/test_large_transfers.py tests/dataplane/test_gpu_transfers.py

sim: build  ## SEEDS=200 clusters of 50 machines in virtual time, each judged after every step; SEED=7 begins there
	@$(SET_UP) tools stress
	@SEEDS=$(call SEED_COUNT,200) SEED=$(SEED) cargo test --quiet --package weft-paging --test fault_simulation
	@SEEDS=$(call SEED_COUNT,10000) SEED=$(SEED) cargo test --quiet --release --package weft-paging --test sharing_simulation
	@SEEDS=$(call SEED_COUNT,200) SEED=$(SEED) cargo test --quiet --package weft-run-policy --test simulation
	@SEEDS=$$(( 100 * $(call SEED_COUNT,200) )) SEED=$(SEED) cargo test --quiet --package weft-transport --test connections fuzzing
	@for hidden in none after-6.1 after-5.10; do \
	  EVICTIONS=100000 WEFT_HIDE_KERNEL_FEATURES=$$hidden cargo test --quiet --package weft-pager --test pinned_writes; done
	@$(PYTHON) -m pytest -q -m long --numprocesses $(or $(WORKERS),3)
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(call SEED_COUNT,200) $(SEED_OPTION)
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(call SEED_COUNT,200) $(SEED_OPTION) --agents 6 --regions
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(call SEED_COUNT,100) $(SEED_OPTION) --agents 10 --members 4
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(call SEED_COUNT,40) $(SEED_OPTION) --agents 4 --quotas
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(call SEED_COUNT,20) $(SEED_OPTION) --agents 4 --quotas --members 4
	@$(PYTHON) -m tests.simulation.administration --jobs $$(nproc) --seeds $(call SEED_COUNT,500) $(SEED_OPTION)

FUZZ_SECONDS = $(or $(SECONDS),300)

fuzz: build  ## mutated inputs for each parser in Python and Rust, for SECONDS=300; SEED=7 picks other inputs
	@$(SET_UP) tools
	@$(PYTHON) -m tests.fuzz --list | xargs -P $(or $(WORKERS),1) -I UNIT \
	  $(PYTHON) -m tests.fuzz UNIT --seconds $(FUZZ_SECONDS) $(SEED_OPTION)
	@FUZZ_SECONDS=$(FUZZ_SECONDS) SEED=$(SEED) cargo test --quiet $(TESTED_CRATES) --tests -- fuzz --show-output --test-threads 1

chaos: build  ## coordinators, NATS servers, validators and layers killed at random for SECONDS=120, then lenders under a region, a cache and an array that are compared with copies, then failovers, an outage and restarts under jobs; SEED=7 picks who
	@$(SET_UP) tools postgres
	@$(PYTHON) -m tests.chaos ledger region run cache array --seconds $(or $(SECONDS),120) $(SEED_OPTION)
	@$(PYTHON) -m tests.chaos defaults --seconds 0 --seeds $(or $(SEEDS),1) $(SEED_OPTION)
	@$(PYTHON) -m tests.chaos outage --seeds $(or $(SEEDS),1) $(SEED_OPTION)
	@$(PYTHON) -m tests.chaos rotation $(SEED_OPTION)
