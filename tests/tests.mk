# The checks and test suites. The Makefile at the root includes this file.

.PHONY: lint quick test test-all test-release coverage test-arrays test-datasets test-nfs test-engines test-llama test-lowest test-install test-programs test-gate test-oom test-files test-kernels test-rdma test-slurm test-hosts test-deployment test-zswap test-systemd test-gpu check sim chaos

# The Python tests test the other two.
TESTED_CRATES := --workspace --exclude weft-native --exclude weft-preload --exclude weft-run-protocol --exclude weft-run-server

CARGO_TEST := $(PYTHON) -m tests.cargo_test
PYTEST := $(PYTHON) -m pytest -q --numprocesses $(or $(WORKERS),3)

# What `make check` and `make test` need besides Weft.
SHORT_TOOLS := anyio asyncpg fsspec hypothesis jsonschema ml_dtypes mypy nats-py pytest pytest-timeout pytest-xdist PyYAML ruff

$(BUILD)/short-tools: $(BUILD)/venv tests/tests.mk | $(BUILD)/installed
	@echo "weft: installing the tools for tests"
	@$(PYTHON) $(INSTALL) --constraint constraints.txt $(SHORT_TOOLS)
	@touch $@

# What the other suites and the benchmarks need.
$(BUILD)/tools: $(BUILD)/venv | $(BUILD)/short-tools
	@echo "weft: installing the libraries for all tests"
	@$(PYTHON) $(INSTALL) --constraint constraints.txt $$(cut -d= -f1 constraints.txt)
	@touch $@

# Installs Debian's packages (2) for the tests of (3), unless a command (1) finds them. Without them, these tests skip.
# The target is created only on success, so the next run tries again.
define NEED
mkdir -p $(BUILD); if { $(1); } >/dev/null 2>&1; then touch $@; \
elif [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
  echo "weft: installing $(2) for the tests of $(3)"; \
  tests/install_packages.sh $(2) >$@.log 2>&1 && touch $@ || echo "weft: that failed ($@.log); these tests skip"; \
else echo "weft: the tests of $(3) skip (on Debian: apt-get install $(2))"; fi
endef

$(BUILD)/engines:
	@$(call NEED,ls /usr/lib/postgresql/*/bin/initdb || command -v initdb,postgresql,its journal)

$(BUILD)/browser:
	@$(call NEED,command -v chromium chromium-browser google-chrome,chromium,the page at /ui)

$(BUILD)/alerts:
	@$(call NEED,command -v promtool,prometheus,the alert rules)

$(BUILD)/terminal:
	@$(call NEED,command -v tmux,tmux,screens)

$(BUILD)/bus:
	@$(call NEED,command -v dbus-daemon,dbus-daemon,sleep and shutdown)

$(BUILD)/guests:
	@$(call NEED,command -v qemu-system-$$(uname -m) && command -v busybox,qemu-system-x86 busybox-static,guests)

$(BUILD)/capture:
	@$(call NEED,command -v tcpdump && command -v curl,tcpdump curl,encryption)

$(BUILD)/mpi:
	@$(call NEED,command -v mpicc.openmpi && command -v mpicc.mpich && ls /usr/include/ucm,libopenmpi-dev libmpich-dev libucx-dev,MPI)

$(BUILD)/datasets:
	@$(call NEED,test -x /usr/sbin/nginx && command -v squashfuse && command -v mksquashfs,nginx-light squashfuse squashfs-tools,the dataset cache)

$(BUILD)/allocators:
	@$(call NEED,test $$(/sbin/ldconfig -p | grep -o 'lib\(jemalloc\|mimalloc\|tcmalloc_minimal\)\.so\.' | sort -u | wc -l) = 3,libjemalloc2 libmimalloc-dev libtcmalloc-minimal4,programs with their own allocator)

# Runs Cargo's command (1) with arguments (3) if its component (2) is installed. Rust's container image has neither.
WITH_COMPONENT = if cargo $(1) --version >/dev/null 2>&1; then cargo $(1) $(3); \
  else echo "weft: skipping cargo $(1), which is not installed (rustup component add $(2))"; fi

lint: build $(BUILD)/short-tools
	@echo "weft: checking format, lint and types"
	@$(call WITH_COMPONENT,fmt,rustfmt,--all --check)
	@$(VENV)/bin/ruff format --quiet --check python tests benches examples docs/site/conf.py
	@$(VENV)/bin/ruff check --quiet python tests benches examples docs/site/conf.py
	@$(PYTHON) -m mypy

QUICK := tests/model tests/core tests/api tests/serve tests/coordinator tests/client

quick: lint  ## format, lint, types, and the tests of the rules, the coordinator and the client that start no process
	@$(PYTHON) -m pytest -q --numprocesses $(or $(WORKERS),auto) --suite short $(QUICK)

check: lint  ## format, lint, types, import rules
	@$(call WITH_COMPONENT,clippy,clippy,--quiet --workspace --all-targets -- -D warnings)
	@$(PYTHON) -m pytest -q tests/house

# The GPU's text is compiled by the tests, which needs no GPU. Without the compiler they skip and say so.
$(BUILD)/gpu: constraints-gpu.txt $(BUILD)/tools
	@$(PYTHON) $(INSTALL) --no-deps --requirement constraints-gpu.txt && touch $@ || echo "weft: the compiler for the GPU's text is not to be had; its tests skip"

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

test-all: test $(addprefix $(BUILD)/,tools engines gpu browser alerts terminal bus guests allocators mpi capture datasets)  ## what CI runs: make test, then the other Rust and Python tests; as root, installs Debian packages
	@echo "weft: the other Rust tests"
	@cargo test --quiet $(TESTED_CRATES) --no-run  # Python tests use the examples and libraries that this builds.
	@$(CARGO_TEST) $(TESTED_CRATES) --lib -- $(SLOW_UNIT_TESTS)
	@$(CARGO_TEST) $(TESTED_CRATES) --test '*'
	@$(CARGO_TEST) $(TESTED_CRATES) --doc
	@echo "weft: the other Python tests"
	@# These often wait, so the release library is built meanwhile. If that fails, test-release reports why.
	@nice -n 19 $(BUILD_RELEASE_LIBRARY) --jobs 1 >/dev/null 2>&1 & trap "kill $$! 2>/dev/null || true" EXIT; \
	  $(PYTEST) --suite rest $(BY_FILE) --durations 30; wait
	@echo "weft: paging as on Linux 5.10"
	@$(OLDER) $(CARGO_TEST) $(TESTED_CRATES) $(addprefix --test ,flush lost_pages pinned_writes address_space)
	@$(OLDER) $(PYTEST) $(addprefix tests/process/,run/test_forked_children.py run/test_random_forks.py regions/test_far_memory.py)
	@echo "weft: paging without userfaultfd"
	@$(WITHOUT_USERFAULTFD) $(CARGO_TEST) --package weft-pager --tests
	@$(MAKE) --no-print-directory test-release test-lowest docs

test-release: build $(BUILD)/short-tools  ## weft run with the release library, for an ordinary user, with the gate and eviction by copying; as root
	@echo "weft: weft run with the release library"
	@$(BUILD_RELEASE_LIBRARY)
	@$(PYTHON) -m tests.release_library $(CARGO_TARGET_DIR)/release/libweft_preload.so

coverage: build $(BUILD)/tools  ## how much of the Python code the tests in one process run; browse .build/coverage/index.html
	@$(PYTHON) $(INSTALL) coverage
	@$(PYTHON) -m coverage run --branch --source python/weft --data-file $(BUILD)/coverage.data -m pytest -q -m 'not long and not process' tests
	@$(PYTHON) -m coverage html --quiet --data-file $(BUILD)/coverage.data --directory $(BUILD)/coverage
	@$(PYTHON) -m coverage report --data-file $(BUILD)/coverage.data | tail -n 1

LOWEST := $(BUILD)/lowest

$(LOWEST)/installed: pyproject.toml constraints.txt tests/lowest_versions.py $(BUILD)/tools
	@echo "weft: making $(LOWEST) with the lowest versions that pyproject.toml declares"
	@rm -rf $(LOWEST) && python3 -m venv $(LOWEST)
	@$(PYTHON) tests/lowest_versions.py >$(LOWEST)/versions.txt
	@$(LOWEST)/bin/python $(INSTALL) --requirement $(LOWEST)/versions.txt
	@echo "$(CURDIR)/python" >"$$($(LOWEST)/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/weft.pth"
	@touch $@

test-lowest: build $(LOWEST)/installed  ## the API, the journals and a whole cluster with the lowest versions declared
	@echo "weft: tests with the lowest versions declared"
	@$(LOWEST)/bin/python -m pytest -q tests/api tests/serve tests/conformance/test_journals.py tests/process/transfers/test_region_transfers.py

# Without WHEEL=, this tests a wheel of the current profile, so that `make test-install` needs no release build.
test-install: build $(BUILD)/tools  ## installs the wheel with only its declared dependencies on PYTHONS="3.11 … 3.15", and runs the README's programs on each
	@test -n "$(WHEEL)" || { rm -rf $(BUILD)/wheel; \
	  $(MATURIN) build --generate-stubs --profile $(PROFILE) --out $(BUILD)/wheel >$(BUILD)/wheel.log 2>&1 || { cat $(BUILD)/wheel.log; exit 1; }; }
	@$(PYTHON) -m tests.installation $(or $(WHEEL),$(BUILD)/wheel/*.whl) $(PYTHONS)

# The programs, and what SQLite's test program is built with.
PROGRAMS := ffmpeg g++ gawk git nodejs perl php-cli postgresql python3-sklearn r-base-core redis-server tcl-dev xz-utils

$(BUILD)/programs: tests/suites/sweep/programs.toml | $(BUILD)/installed
	@mkdir -p $(BUILD)
	@echo "weft: installing the programs that are tested"
	@tests/install_packages.sh $(PROGRAMS) dpkg-dev \
	  $$($(PYTHON) -m tests.suites.sweep --packages) >$(BUILD)/programs.log 2>&1 || { tail $(BUILD)/programs.log; exit 1; }
	@touch $@

test-programs: build $(BUILD)/tools $(BUILD)/programs  ## over 200 Debian programs and the suites of CPython, Perl, PHP, SQLite, Redis and glibc under weft run, then programs with half of their memory; as root, on Debian
	@$(PYTHON) -m tests.suites.sweep
	@$(PYTHON) -m tests.suites
	@$(PYTHON) -m tests.suites.half_memory

test-gate: build $(BUILD)/tools $(BUILD)/programs  ## the sweep and suites of system calls without privileges, evicting all memory before each call; as root, on Debian; LTP=FOLDER adds the Linux Test Project, PARTS="sweep test_os ltp" selects
	@test -n "$(PARTS)" || $(PYTHON) -m pytest -q tests/process/run/test_unprivileged_forks.py  # Optimization has broken these before.
	@$(PYTHON) -m tests.suites.without_privileges $(PARTS)

test-oom: PROFILE := release
test-oom: build  ## 20 jobs from public out-of-memory reports under weft run, in cgroups of 65% of their peaks; as root, on Debian; PARTS="jq saxon" selects
	@$(PYTHON) -m tests.suites.out_of_memory $(PARTS)

$(BUILD)/suites/installed: $(BUILD)/venv
	@echo "weft: building public suites for file systems"
	@mkdir -p $(BUILD)/suites
	@for suite in fsx@0.3.2 pjdfstest@0.2.2; do \
	  cargo install --quiet --locked --root $(BUILD)/suites --target-dir $(BUILD)/suites/target $$suite || exit 1; done
	@touch $@

test-files: build $(BUILD)/tools $(BUILD)/suites/installed  ## fsx and pjdfstest on a mounted folder, as root
	@$(PYTHON) -m tests.process.file_suites $(BUILD)/suites/bin

MODELS := $(BUILD)/models
UV := UV_NATIVE_TLS=1 $(VENV)/bin/uv --quiet

# 7 GB of packages. pip cannot override what a package asks for, and uv can. Of SGLang, only the host pool is imported.
$(MODELS)/made: tests/engines/requirements.txt tests/engines/overrides.txt pyproject.toml $(BUILD)/CURDIR | $(BUILD)/installed
	@echo "weft: making $(MODELS) with vLLM, LMCache and SGLang"
	@$(PYTHON) $(INSTALL) uv
	@$(UV) venv --allow-existing --python $(PYTHON) $(MODELS)
	@$(UV) pip install --python $(MODELS) -r tests/engines/requirements.txt -r pyproject.toml --overrides tests/engines/overrides.txt
	@$(UV) pip install --python $(MODELS) --no-deps sglang==0.5.23
	@echo "$(CURDIR)/python" >"$$($(MODELS)/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/weft.pth"
	@touch $@

test-engines: build $(MODELS)/made  ## two vLLM engines on CPUs share a cache through LMCache; SGLang's host pool; NIXL, after `make nixl`
	@NIXL_PLUGIN_DIR="$(CURDIR)/$(NIXL)/plugins" $(MODELS)/bin/python -m tests.engines $(ENGINES)

$(BUILD)/llama/made: $(BUILD)/short-tools
	@micromamba create --yes --quiet --prefix $(CURDIR)/$(BUILD)/llama --channel conda-forge 'llama.cpp=*=cpu*'
	@$(PYTHON) $(INSTALL) --constraint constraints.txt gguf
	@touch $@

test-llama: build $(BUILD)/llama/made  ## job placement on a real llama-server; needs micromamba
	@PATH="$$PATH:$(CURDIR)/$(BUILD)/llama/bin" $(PYTHON) -m pytest -q -m long tests/process/cluster/test_engine_placement.py

ARRAYS := $(BUILD)/arrays

# 6 GB of packages, nearly all of it PyTorch's.
$(ARRAYS)/made: tests/process/array_engines.txt constraints.txt pyproject.toml $(BUILD)/CURDIR | $(BUILD)/installed
	@echo "weft: making $(ARRAYS) with Dask, Ray, PyTorch and zarr"
	@$(PYTHON) $(INSTALL) uv
	@$(UV) venv --allow-existing --python $(PYTHON) $(ARRAYS)
	@$(UV) pip install --python $(ARRAYS) -c constraints.txt -r tests/process/array_engines.txt -r pyproject.toml --extra tables
	@echo "$(CURDIR)/python" >"$$($(ARRAYS)/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/weft.pth"
	@cp -r $(VENV)/lib/*/site-packages/weft_memory-*.dist-info $(ARRAYS)/lib/*/site-packages/  # For fsspec's entry points.
	@ln -sf "$(CURDIR)/$(VENV)/bin/weft" $(ARRAYS)/bin/weft
	@touch $@

test-arrays: build $(ARRAYS)/made  ## arrays and shared values with Dask, Ray, joblib and PyTorch, whose workers are on a second machine, and SEEDS=1000 random files against their usual readers; as root
	@SEEDS=$(or $(SEEDS),$(if $(SEED),1,1000)) SEED=$(SEED) $(ARRAYS)/bin/python -m pytest -q -m 'long or not long' tests/process/arrays/test_array_engines.py tests/process/arrays/test_shared_values.py tests/process/arrays/test_loading*.py tests/process/cluster/test_url_credentials.py tests/process/arrays/test_large_files.py tests/client/test_stored_values.py

$(BUILD)/sources:
	@$(call NEED,command -v sshfs && command -v socat && command -v rclone && test -x /usr/lib/openssh/sftp-server,sshfs socat rclone openssh-sftp-server,the dataset cache)
	@micromamba create --yes --quiet --prefix $(CURDIR)/$(BUILD)/seaweedfs --channel conda-forge seaweedfs || { rm -f $@; exit 1; }

WITH_SOURCES := PATH="$$PATH:$(CURDIR)/$(BUILD)/seaweedfs/bin"

test-datasets: build $(ARRAYS)/made $(BUILD)/sources $(BUILD)/datasets  ## the dataset cache against its sources for SEEDS=1000, on eight hosts, in front of S3 and sshfs, and under PyTorch, zarr and h5py; as root, needs micromamba
	@SEEDS=$(or $(SEEDS),$(if $(SEED),1,1000)) SEED=$(SEED) $(WITH_SOURCES) $(ARRAYS)/bin/python -m pytest -q -m 'long or not long' tests/process/datasets/test_dataset_*.py

$(BUILD)/nfs:
	@$(call NEED,test -x /usr/sbin/rpc.nfsd,nfs-kernel-server,NFS)

test-nfs: build $(addprefix $(BUILD)/,tools guests modules nfs)  ## the dataset cache against the kernel's NFS server for SEEDS=5, in a guest
	@$(PYTHON) -m compileall -q python/weft tests $(VENV)/lib >/dev/null || true  # An emulated CPU would need minutes for it.
	@SEEDS=$(SEEDS) SEED=$(SEED) $(PYTHON) -m tests.kernels.nfs

$(BUILD)/slurm:
	@$(call NEED,command -v slurmctld && command -v slurmd && command -v sbatch,slurmctld slurmd slurm-client,batch jobs)

test-slurm: build $(BUILD)/tools $(BUILD)/slurm  ## weft job and weft run under Debian's Slurm on up to four machines, for users without privileges; as root
	@$(PYTHON) -m pytest -q -m long tests/process/deployment/test_slurm.py tests/process/deployment/test_slurm_run.py

$(BUILD)/hosts:
	@$(call NEED,command -v ufw && command -v udevadm && command -v nginx && command -v podman && command -v runc,ufw udev nginx-light podman runc,host setup)

test-hosts: build $(BUILD)/tools $(BUILD)/hosts  ## the manual's commands for ufw, udev, nginx and Podman on simulated machines; as root
	@$(PYTHON) -m pytest -q -m long tests/process/deployment/test_host_setup.py

$(BUILD)/deployment:
	@$(call NEED,command -v debootstrap,debootstrap,the container image)
	@micromamba create --yes --quiet --prefix $(CURDIR)/$(BUILD)/kubernetes --channel conda-forge kubernetes-server kubernetes-client etcd || { rm -f $@; exit 1; }

test-deployment: wheel $(BUILD)/tools $(BUILD)/hosts $(BUILD)/deployment  ## the manual's commands for the container image and for Kubernetes; as root, needs micromamba
	@PATH="$$PATH:$(CURDIR)/$(BUILD)/kubernetes/bin" $(PYTHON) -m pytest -q -m long tests/process/deployment/test_deployment.py

$(BUILD)/verbs:
	@$(call NEED,ls /usr/lib/*/libibverbs/librxe* && command -v rdma && command -v depmod,ibverbs-providers iproute2 kmod,RDMA)

test-rdma: build $(BUILD)/guests $(BUILD)/verbs $(BUILD)/mpi  ## real verbs in guests whose kernel has RDMA in software: lanes and MPI in one, then regions, buffers and pagers between two; no device needed
	@echo "weft: building the tests over real verbs"
	@cargo test --profile dev --no-run --package weft-verbs --package weft-engine --test soft_roce >$(BUILD)/soft_roce.log 2>&1 || { cat $(BUILD)/soft_roce.log; exit 1; }
	@$(PYTHON) -m compileall -q python/weft $(VENV)/lib >/dev/null || true  # An emulated CPU would need minutes for it.
	@$(PYTHON) -m tests.hardware.rdma_guests $$(sed -n 's/.*Executable.*(\(.*\))/\1/p' $(BUILD)/soft_roce.log)
	@$(PYTHON) -m tests.hardware.mpi_over_rdma

$(BUILD)/modules:
	@$(call NEED,command -v depmod,kmod,zswap)

test-zswap: build $(BUILD)/tools $(BUILD)/guests $(BUILD)/modules  ## weft run --swap with and without zswap, in a guest with cgroup v2
	@$(PYTHON) -m compileall -q python/weft benches $(VENV)/lib >/dev/null || true  # An emulated CPU would need minutes for it.
	@$(PYTHON) -m benches.far.guest -- $(PYTHON) -m tests.hardware.swap_behind_zswap

SWEPT := bzip2 git mawk openssl patch perl python3 sqlite3 zstd

$(BUILD)/sweep:
	@$(call NEED,ls $(addprefix /usr/bin/,$(SWEPT)),$(SWEPT),older kernels)

test-kernels: build $(BUILD)/tools $(BUILD)/guests $(BUILD)/modules $(BUILD)/sweep  ## paging and fork as an ordinary user, in guests with Debian's 5.10 and 6.1; KERNELS=5.10 and PARTS="readme rust pager forks gate sweep" select
	@$(PYTHON) -m tests.kernels.suite $(addprefix --kernel ,$(KERNELS)) $(OPTIONS) $(PARTS)

$(BUILD)/systemd:
	@$(call NEED,test -x /lib/systemd/systemd && command -v openssl,systemd openssl,services)

test-systemd: build $(BUILD)/tools $(BUILD)/guests $(BUILD)/modules $(BUILD)/systemd  ## the manual's systemd services, in a guest
	@$(PYTHON) -m compileall -q python/weft benches $(VENV)/lib >/dev/null || true  # An emulated CPU would need minutes for it.
	@$(PYTHON) -m benches.far.guest -- $(PYTHON) -m tests.hardware.systemd_services

# Without a GPU, everything but the kernel's hardware tests runs on a double of CUDA's driver.
test-gpu: build $(BUILD)/gpu  ## GPU memory of 8 B to 1 GiB between two processes; on a GPU where there is one
	@if $(PYTHON) -c 'import ctypes, sys; sys.exit(ctypes.CDLL("libcuda.so.1").cuInit(0))' 2>/dev/null; \
	  then echo "weft: testing on this machine's GPU"; export WEFT_CUDA_LIBRARY=libcuda.so.1; \
	  else echo "weft: no GPU here; testing on a double of its driver, and skipping what needs a real one"; fi; \
	  $(PYTHON) -m pytest -q -m 'long or not long' tests/hardware tests/dataplane/test_gpu_transfers.py tests/process/transfers/test_gpu_processes.py

$(BUILD)/stress:
	@$(call NEED,command -v stress-ng,stress-ng,lenders under memory pressure)

sim: build $(BUILD)/tools $(BUILD)/stress  ## SEEDS=200 clusters of 50 machines in virtual time, each judged after every step; SEED=7 begins there
	@SEEDS=$(or $(SEEDS),$(if $(SEED),1,200)) SEED=$(SEED) cargo test --quiet --package weft-paging --test fault_simulation
	@SEEDS=$(or $(SEEDS),$(if $(SEED),1,200)) SEED=$(SEED) cargo test --quiet --package weft-run-policy --test simulation
	@SEEDS=$$(( 100 * $(or $(SEEDS),$(if $(SEED),1,200)) )) SEED=$(SEED) cargo test --quiet --package weft-transport --test connections fuzzing
	@for hidden in none after-6.1 after-5.10; do \
	  EVICTIONS=100000 WEFT_HIDE_KERNEL_FEATURES=$$hidden cargo test --quiet --package weft-pager --test pinned_writes; done
	@$(PYTHON) -m pytest -q -m long --numprocesses $(or $(WORKERS),3)
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(or $(SEEDS),$(if $(SEED),1,200)) $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(or $(SEEDS),$(if $(SEED),1,200)) $(if $(SEED),--seed $(SEED)) --agents 6 --regions

chaos: build $(BUILD)/tools $(BUILD)/engines  ## coordinators, NATS servers, validators and layers killed at random for SECONDS=120, then lenders under a region, a cache and an array that are compared with copies, then failovers, an outage and restarts under jobs; SEED=7 picks who
	@$(PYTHON) -m tests.process.chaos --seconds $(or $(SECONDS),120) $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.shadow_run $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.shadow_run --unchanged $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.cache_run $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.array_run --seconds $(or $(SECONDS),120) $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.outage_run --seeds $(or $(SEEDS),1) $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.rotation_run $(if $(SEED),--seed $(SEED))
