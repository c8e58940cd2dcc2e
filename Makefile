# Each target sets up what it needs on a fresh machine. `make` alone lists them.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

VENV := .venv
PYTHON := $(VENV)/bin/python
BUILD := .build
# Python compiles each module at its first import; pip would compile all of them, which takes longer than fetching them.
INSTALL := -m pip install --quiet --disable-pip-version-check --no-compile
MATURIN := PATH="$(CURDIR)/$(VENV)/bin:$$PATH" VIRTUAL_ENV="$(CURDIR)/$(VENV)" $(VENV)/bin/maturin
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# With these, maturin refuses .venv, pip installs elsewhere or not at all, and cargo puts its results into another folder.
unexport CONDA_PREFIX PIP_USER PIP_TARGET PIP_PREFIX PYTHONPATH CARGO_BUILD_TARGET
# `dev` compiles sooner, and `release` is what wheels have.
PROFILE := dev
wheel test-gate bench bench-peers bench-caches bench-jobs bench-datasets test-datasets: PROFILE := release
# Tests start hundreds of processes; each would compile Weft anew where the environment forbids to keep what it compiled.
unexport PYTHONDONTWRITEBYTECODE
# Tests and tools of this project find the floors here.
export WEFT_FLOORS := $(CURDIR)/$(BUILD)/floor

# The Python tests test the other two.
TESTED_CRATES := --workspace --exclude weft-native --exclude weft-preload

PREFIX := /usr/local
PRELOAD := python/weft/libweft_preload.so
LIBWEFT := $(CARGO_TARGET_DIR)/release/libweft.so

.PHONY: help build wheel wheels libweft install nixl demo lint quick test coverage test-arrays test-datasets bench-datasets test-engines test-lowest test-install test-programs test-gate test-files test-kernels test-rdma test-slurm test-hosts test-deployment test-zswap test-systemd test-gpu check sim chaos bench bench-peers bench-caches bench-jobs scale format clean

# Prints the heading (1), and the targets whose names match (2), with the comments that follow `##`.
GROUP = printf '\n%s\n' '$(1)'; grep -hE '^($(2)):.*\#\#' $(MAKEFILE_LIST) | sed -E 's/^([^:]+):.*\#\# */  make \1\t/' | expand -t 26

help:
	@$(call GROUP,Start here,demo|test)
	@$(call GROUP,Build and install,build|wheels?|lib[a-z_.]+|install|nixl|clean)
	@$(call GROUP,After an edit,quick|check|format|coverage)
	@$(call GROUP,Long checks,sim|chaos|test-[a-z]+)
	@$(call GROUP,Benchmarks,bench[a-z-]*|scale)

build: $(BUILD)/installed  ## makes .venv with Weft installed; PROFILE=release builds its Rust core as for a wheel

# The file .build/CURDIR changes when that variable does, and so does .build/PROFILE. The scripts in .venv name this
# folder, and its core has one profile.
$(BUILD)/CURDIR $(BUILD)/PROFILE: FORCE
	@mkdir -p $(BUILD); echo "$($(@F))" | cmp -s - $@ || echo "$($(@F))" >$@

# A rule without a recipe: where .venv or its Python is gone, or somebody made .venv anew, the next one runs again.
FORCE $(PYTHON) $(VENV)/pyvenv.cfg:

$(BUILD)/venv: constraints.txt $(BUILD)/CURDIR $(PYTHON) $(VENV)/pyvenv.cfg
	@echo "weft: making .venv"
	@python3 -c 'import sys; sys.exit("weft needs Python 3.11 or newer, this is " + sys.version.split()[0] if sys.version_info < (3, 11) else 0)'
	@command -v cargo >/dev/null || { echo "weft needs a Rust toolchain: install rustup or your system's cargo"; exit 1; }
	@command -v cc >/dev/null || { echo "weft needs a C compiler: install gcc or clang"; exit 1; }
	@grep -qsF "$(CURDIR)/$(VENV)" $(VENV)/bin/activate && $(PYTHON) -c 'import pip' 2>/dev/null || \
	  python3 -m venv --clear $(VENV) || { echo "weft: python3 -m venv failed; on Debian: apt-get install python3-venv"; exit 1; }
	@$(PYTHON) $(INSTALL) --constraint constraints.txt maturin
	@touch $@

# pip installs what Weft imports while maturin builds the core. The second maturin builds nothing: it writes the
# core's types to _native.pyi, and installs Weft.
$(BUILD)/installed: $(BUILD)/venv $(BUILD)/PROFILE pyproject.toml Cargo.toml Cargo.lock .cargo/config.toml $(shell find rust -type f)
	@test $(words $(CARGO_TARGET_DIR)) = 1 || { echo "weft: jemalloc cannot be built in a path with spaces; export CARGO_TARGET_DIR=/a/path/without"; exit 1; }
	@echo "weft: building the Rust core (a few minutes the first time)"
	@$(PYTHON) $(INSTALL) --constraint constraints.txt $$($(PYTHON) -c \
	    'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"])') & packages=$$!; \
	  $(MATURIN) develop --profile $(PROFILE) --skip-install >$(BUILD)/build.log 2>&1 || { cat $(BUILD)/build.log; exit 1; }; \
	  wait $$packages
	@cargo build --profile $(PROFILE) --package weft-preload >>$(BUILD)/build.log 2>&1 || { cat $(BUILD)/build.log; exit 1; }
	@install -m 755 $(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)/libweft_preload.so $(PRELOAD)
	@$(MATURIN) develop --profile $(PROFILE) --generate-stubs >>$(BUILD)/build.log 2>&1 || { cat $(BUILD)/build.log; exit 1; }
	@touch $@

# What `make check`, `make test` and the benchmarks need besides Weft.
$(BUILD)/tools: $(BUILD)/venv | $(BUILD)/installed
	@echo "weft: installing the tools for tests"
	@$(PYTHON) $(INSTALL) --constraint constraints.txt $$(cut -d= -f1 constraints.txt)
	@touch $@

wheel: build  ## makes dist/weft_memory-*.whl, to install on machines without Rust
	@$(MATURIN) build --generate-stubs --release --out dist >$(BUILD)/wheel.log 2>&1 || { cat $(BUILD)/wheel.log; exit 1; }
	@ls -t dist/*.whl | head -n 1

# zig has the C library of every age and machine, so one computer builds for all.
wheels: $(BUILD)/venv  ## makes dist/*.whl for every Linux since 2018, on x86-64 and on ARM64; needs rustup
	@$(PYTHON) $(INSTALL) cargo-zigbuild==0.24.1 ziglang==0.17.1
	@test ! -e $(PRELOAD) || cp $(PRELOAD) $(BUILD)/
	@for machine in aarch64 x86_64; do \
	  target=$$machine-unknown-linux-gnu; echo "weft: building for $$machine"; \
	  { rustup target add $$target && \
	    PATH="$(CURDIR)/$(VENV)/bin:$$PATH" cargo zigbuild --release --target $$target.2.28 --package weft-preload && \
	    install -m 755 $(CARGO_TARGET_DIR)/$$target/release/libweft_preload.so $(PRELOAD) && \
	    $(MATURIN) build --generate-stubs --release --zig --target $$target --compatibility manylinux_2_28 --out dist; \
	  } >$(BUILD)/wheels.log 2>&1 || { cat $(BUILD)/wheels.log; exit 1; }; done
	@test ! -e $(BUILD)/libweft_preload.so || mv $(BUILD)/libweft_preload.so $(PRELOAD)
	@ls -t dist/*manylinux_2_28*.whl | head -n 2

libweft:  ## builds the library for C, target/release/libweft.so; its header is rust/capi/include/weft.h
	@cargo build --quiet --release --package weft-capi
	@echo $(CARGO_TARGET_DIR)/release/libweft.so

$(CARGO_TARGET_DIR)/release/libweft.so: libweft

libuccl_engine.so: $(LIBWEFT)  ## the same library under UCCL's name, for C++ programs that include uccl_engine.h
	@install -m 755 $(LIBWEFT) $@

install: $(LIBWEFT)  ## installs the library for C under PREFIX=/usr/local, with its header and a pkg-config file
	@install -d $(DESTDIR)$(PREFIX)/lib/pkgconfig $(DESTDIR)$(PREFIX)/include
	@install -m 755 $(LIBWEFT) $(DESTDIR)$(PREFIX)/lib/libweft.so
	@install -m 644 rust/capi/include/*.h $(DESTDIR)$(PREFIX)/include/
	@ln -sf libweft.so $(DESTDIR)$(PREFIX)/lib/libuccl_engine.so
	@printf '%s\n' 'prefix=$(PREFIX)' 'Name: weft' 'Description: Memory, pages and transfers between machines' \
	  "Version: $$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)" \
	  'Cflags: -I$${prefix}/include' 'Libs: -L$${prefix}/lib -Wl,-rpath,$${prefix}/lib -lweft' \
	  >$(DESTDIR)$(PREFIX)/lib/pkgconfig/weft.pc
	@echo "weft: installed under $(DESTDIR)$(PREFIX); \`pkg-config --libs weft\` with PKG_CONFIG_PATH=$(PREFIX)/lib/pkgconfig"

NIXL_REPOSITORY := https://github.com/ai-dynamo/nixl
NIXL_VERSION = $(shell python3 -c 'from importlib.metadata import distributions as all; \
  print(next((one.version for one in all() if one.name.replace("_", "-").startswith("nixl-cu")), ""))')
NIXL := $(BUILD)/nixl

# NIXL's wheels have no headers, and its classes change between versions. So this builds against the tag of the wheel.
nixl: libweft  ## builds NIXL's back end WEFT for the NIXL that python3 has, or for NIXL_VERSION=1.4.0; WITH_UCCL=1 adds NIXL's own for UCCL, which needs libabsl-dev
	@test -n "$(NIXL_VERSION)" || { echo "weft: python3 has no NIXL; install it, or give NIXL_VERSION="; exit 1; }
	@source=$(NIXL)/v$(NIXL_VERSION); mkdir -p $(NIXL)/plugins; \
	  test -d $$source || git -c advice.detachedHead=false clone --quiet --depth 1 --branch v$(NIXL_VERSION) $(NIXL_REPOSITORY) $$source; \
	  install -m 755 $(LIBWEFT) $(NIXL)/plugins/; \
	  plugin() { c++ -std=c++20 -O2 -fPIC -shared -Ipackaging/nixl/include -Irust/capi/include \
	    $$(printf -- "-isystem $$source/src/%s " api/cpp core core/telemetry utils infra) "$${@:2}" \
	    -L$(NIXL)/plugins -lweft -Wl,-rpath,'$$ORIGIN' -o $(NIXL)/plugins/libplugin_$$1.so; }; \
	  plugin WEFT packaging/nixl/backend.cpp; \
	  test -z "$(WITH_UCCL)" || plugin UCCL $$source/src/plugins/uccl/*.cpp $$source/src/utils/serdes/serdes.cpp
	@echo "export NIXL_PLUGIN_DIR=$(CURDIR)/$(NIXL)/plugins"

# Installs Debian's packages (2) for the tests of (3), unless a command (1) finds them. Without them, these tests skip.
define NEED
mkdir -p $(BUILD); { $(1); } >/dev/null 2>&1 || { \
  if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
    echo "weft: installing $(2) for the tests of $(3)"; \
    { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends $(2); } \
      >$@.log 2>&1 || echo "weft: that failed ($@.log); these tests skip"; \
  else echo "weft: the tests of $(3) skip (on Debian: apt-get install $(2))"; fi; }; touch $@
endef

$(BUILD)/engines:
	@$(call NEED,ls /usr/lib/postgresql/*/bin/initdb || command -v initdb,postgresql,its journal)

$(BUILD)/browser:
	@$(call NEED,command -v chromium chromium-browser google-chrome,chromium,the page at /ui)

$(BUILD)/terminal:
	@$(call NEED,command -v tmux,tmux,screens)

$(BUILD)/bus:
	@$(call NEED,command -v dbus-daemon,dbus-daemon,sleep and shutdown)

$(BUILD)/guests:
	@$(call NEED,command -v qemu-system-$$(uname -m) && command -v busybox,qemu-system-x86 busybox-static,guests)

$(BUILD)/capture:
	@$(call NEED,command -v tcpdump && command -v curl,tcpdump curl,encryption)

$(BUILD)/allocators:
	@$(call NEED,test $$(/sbin/ldconfig -p | grep -o 'lib\(jemalloc\|mimalloc\|tcmalloc_minimal\)\.so\.' | sort -u | wc -l) = 3,libjemalloc2 libmimalloc-dev libtcmalloc-minimal4,programs with their own allocator)

floors: $(BUILD)/floor/net $(BUILD)/floor/paging $(BUILD)/floor/http $(BUILD)/floor/unpack $(BUILD)/floor/copy $(BUILD)/floor/threads.so $(BUILD)/floor/gcm

HAS_OPENSSL := cc -E -include openssl/evp.h -x c /dev/null

$(BUILD)/openssl:
	@$(call NEED,$(HAS_OPENSSL),libssl-dev,encrypted throughput)

# Without OpenSSL's headers, this floor is not built, and the suite `arrays` reports that.
$(BUILD)/floor/gcm: benches/floor/gcm.c benches/floor/floor.h | $(BUILD)/openssl
	@mkdir -p $(BUILD)/floor
	@if $(HAS_OPENSSL) >/dev/null 2>&1; then cc -O2 -Wall -Wextra -Werror $< -o $@ -lcrypto; fi

$(BUILD)/floor/threads.so: benches/floor/threads.c benches/floor/floor.h
	@mkdir -p $(BUILD)/floor
	@cc -O2 -Wall -Wextra -Werror -pthread -shared -fPIC $< -o $@

$(BUILD)/floor/%: benches/floor/%.c benches/floor/floor.h
	@mkdir -p $(BUILD)/floor
	@cc -O2 -Wall -Wextra -Werror -pthread $< -o $@

demo: build  ## starts a cluster on this machine, pages real files through it, kills a lender, and runs sort under weft run
	@$(VENV)/bin/weft demo $(FILE)

lint: build $(BUILD)/tools
	@echo "weft: checking format, lint and types"
	@cargo fmt --all --check
	@$(VENV)/bin/ruff format --quiet --check python tests benches examples
	@$(VENV)/bin/ruff check --quiet python tests benches examples
	@$(PYTHON) -m mypy

QUICK := tests/model tests/core tests/api tests/serve tests/coordinator tests/client

quick: lint  ## format, lint, types, and the tests of the rules, the coordinator and the client that start no process
	@$(PYTHON) -m pytest -q --numprocesses $(or $(WORKERS),auto) -m 'not long and not process' $(QUICK)

check: lint  ## format, lint, types, import rules
	@cargo clippy --quiet --workspace --all-targets -- -D warnings
	@$(PYTHON) -m pytest -q tests/house

# The GPU's text is compiled by the tests, which needs no GPU. Without the compiler they skip and say so.
$(BUILD)/gpu: constraints-gpu.txt $(BUILD)/tools
	@$(PYTHON) $(INSTALL) --no-deps --requirement constraints-gpu.txt && touch $@ || echo "weft: the compiler for the GPU's text is not to be had; its tests skip"

OLDER := WEFT_HIDE_KERNEL_FEATURES=after-5.10

test: check $(BUILD)/engines $(BUILD)/gpu $(BUILD)/browser $(BUILD)/terminal $(BUILD)/bus $(BUILD)/guests $(BUILD)/allocators $(BUILD)/capture  ## what CI runs: the checks, the Rust and Python tests, and a part of them with the lowest versions
	@echo "weft: Rust tests"
	@cargo test --quiet $(TESTED_CRATES) --no-run
	@timeout --kill-after=10 600 cargo test --quiet $(TESTED_CRATES) || { status=$$?; \
	  test $$status != 124 || echo "weft: a Rust test did not end; each has deadlines, so this is a defect"; exit $$status; }
	@echo "weft: Python tests"
	@$(PYTHON) -m pytest --numprocesses $(or $(WORKERS),3) --dist loadfile --no-loadscope-reorder --ignore tests/house  # `check` ran these.
	@echo "weft: paging as on Linux 5.10"
	@$(OLDER) timeout --kill-after=10 600 cargo test --quiet $(TESTED_CRATES) $(addprefix --test ,flush lost_pages pinned_writes address_space)
	@$(OLDER) $(PYTHON) -m pytest -q --numprocesses $(or $(WORKERS),3) $(addprefix tests/process/test_,$(addsuffix .py,forked_children random_forks far_memory))
	@$(MAKE) --no-print-directory test-lowest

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
	@$(LOWEST)/bin/python -m pytest -q tests/api tests/serve tests/conformance/test_journals.py tests/process/test_region_transfers.py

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
	@apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends $(PROGRAMS) dpkg-dev \
	  $$($(PYTHON) -m tests.suites.sweep --packages) >$(BUILD)/programs.log 2>&1 || { tail $(BUILD)/programs.log; exit 1; }
	@touch $@

test-programs: build $(BUILD)/tools $(BUILD)/programs  ## over 200 Debian programs and the suites of CPython, Perl, PHP, SQLite, Redis and glibc under weft run, then programs with half of their memory; as root, on Debian
	@$(PYTHON) -m tests.suites.sweep
	@$(PYTHON) -m tests.suites
	@$(PYTHON) -m tests.suites.half_memory

test-gate: build $(BUILD)/tools $(BUILD)/programs  ## the sweep and suites of system calls without privileges, evicting all memory before each call; as root, on Debian; LTP=FOLDER adds the Linux Test Project, PARTS="sweep test_os ltp" selects
	@test -n "$(PARTS)" || $(PYTHON) -m pytest -q tests/process/test_unprivileged_forks.py  # Optimization has broken these before.
	@$(PYTHON) -m tests.suites.without_privileges $(PARTS)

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

test-arrays: build $(ARRAYS)/made  ## arrays and shared values with Dask, Ray, joblib and PyTorch, whose workers are on a second machine; as root
	@$(ARRAYS)/bin/python -m pytest -q -m 'long or not long' tests/process/test_array_engines.py tests/process/test_shared_values.py tests/process/test_loading.py tests/process/test_large_files.py tests/client/test_stored_values.py

$(BUILD)/sources:
	@$(call NEED,command -v sshfs && command -v socat && command -v rclone && test -x /usr/lib/openssh/sftp-server,sshfs socat rclone openssh-sftp-server,the dataset cache)
	@micromamba create --yes --quiet --prefix $(CURDIR)/$(BUILD)/seaweedfs --channel conda-forge seaweedfs || { rm $@; exit 1; }

WITH_SOURCES := PATH="$$PATH:$(CURDIR)/$(BUILD)/seaweedfs/bin"

test-datasets: build $(ARRAYS)/made $(BUILD)/sources  ## the dataset cache on eight hosts, in front of S3 and sshfs, and under PyTorch, zarr and h5py; as root, needs micromamba
	@$(WITH_SOURCES) $(ARRAYS)/bin/python -m pytest -q -m 'long or not long' tests/process/test_dataset_*.py

bench-datasets: build $(ARRAYS)/made $(BUILD)/sources  ## the dataset cache against its source, fsspec's simplecache and rclone's cache; as root, needs micromamba
	@$(WITH_SOURCES) $(ARRAYS)/bin/python -m benches.datasets

$(BUILD)/slurm:
	@$(call NEED,command -v slurmctld && command -v slurmd && command -v sbatch,slurmctld slurmd slurm-client,batch jobs)

test-slurm: build $(BUILD)/tools $(BUILD)/slurm  ## weft job and weft run under Debian's Slurm on up to four machines, for users without privileges; as root
	@$(PYTHON) -m pytest -q -m long tests/process/test_slurm.py tests/process/test_slurm_run.py

$(BUILD)/hosts:
	@$(call NEED,command -v ufw && command -v udevadm && command -v nginx && command -v podman && command -v runc,ufw udev nginx-light podman runc,host setup)

test-hosts: build $(BUILD)/tools $(BUILD)/hosts  ## the manual's commands for ufw, udev, nginx and Podman on simulated machines; as root
	@$(PYTHON) -m pytest -q -m long tests/process/test_host_setup.py

$(BUILD)/deployment:
	@$(call NEED,command -v debootstrap,debootstrap,the container image)
	@micromamba create --yes --quiet --prefix $(CURDIR)/$(BUILD)/kubernetes --channel conda-forge kubernetes-server kubernetes-client etcd || { rm $@; exit 1; }

test-deployment: wheel $(BUILD)/tools $(BUILD)/hosts $(BUILD)/deployment  ## the manual's commands for the container image and for Kubernetes; as root, needs micromamba
	@PATH="$$PATH:$(CURDIR)/$(BUILD)/kubernetes/bin" $(PYTHON) -m pytest -q -m long tests/process/test_deployment.py

$(BUILD)/verbs:
	@$(call NEED,ls /usr/lib/*/libibverbs/librxe* && command -v rdma && command -v depmod,ibverbs-providers iproute2 kmod,RDMA)

test-rdma: build $(BUILD)/guests $(BUILD)/verbs  ## real verbs in guests whose kernel has RDMA in software: lanes in one, then regions, buffers and pagers between two; no device needed
	@echo "weft: building the tests over real verbs"
	@cargo test --profile dev --no-run --package weft-verbs --package weft-engine --test soft_roce >$(BUILD)/soft_roce.log 2>&1 || { cat $(BUILD)/soft_roce.log; exit 1; }
	@$(PYTHON) -m compileall -q python/weft $(VENV)/lib >/dev/null || true  # An emulated CPU would need minutes for it.
	@$(PYTHON) -m tests.hardware.rdma_guests $$(sed -n 's/.*Executable.*(\(.*\))/\1/p' $(BUILD)/soft_roce.log)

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
	  $(PYTHON) -m pytest -q -m 'long or not long' tests/hardware tests/dataplane/test_gpu_transfers.py tests/process/test_gpu_processes.py

$(BUILD)/stress:
	@$(call NEED,command -v stress-ng,stress-ng,lenders under memory pressure)

sim: build $(BUILD)/tools $(BUILD)/stress  ## SEEDS=200 clusters of 50 machines in virtual time, each judged after every step; SEED=7 begins there
	@SEEDS=$(or $(SEEDS),$(if $(SEED),1,200)) SEED=$(SEED) cargo test --quiet --package weft-paging --test fault_simulation
	@SEEDS=$$(( 100 * $(or $(SEEDS),$(if $(SEED),1,200)) )) SEED=$(SEED) cargo test --quiet --package weft-transport --test connections fuzzing
	@for hidden in none after-6.1 after-5.10; do \
	  EVICTIONS=100000 WEFT_HIDE_KERNEL_FEATURES=$$hidden cargo test --quiet --package weft-pager --test pinned_writes; done
	@$(PYTHON) -m pytest -q -m long --numprocesses $(or $(WORKERS),3)
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(or $(SEEDS),$(if $(SEED),1,200)) $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.simulation.sim --jobs $$(nproc) --seeds $(or $(SEEDS),$(if $(SEED),1,200)) $(if $(SEED),--seed $(SEED)) --agents 6 --regions

chaos: build $(BUILD)/tools  ## coordinators, NATS servers, validators and layers killed at random for SECONDS=120, then lenders under a region, a cache and an array that are compared with copies; SEED=7 picks who
	@$(PYTHON) -m tests.process.chaos --seconds $(or $(SECONDS),120) $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.shadow_run $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.shadow_run --unchanged $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.cache_run $(if $(SEED),--seed $(SEED))
	@$(PYTHON) -m tests.process.array_run --seconds $(or $(SECONDS),120) $(if $(SEED),--seed $(SEED))

# What figures are printed beside and Weft itself never uses has an environment of its own.
$(BUILD)/fastapi/made: benches/fastapi.txt constraints.txt
	@echo "weft: making an environment with FastAPI in it, to compare with"
	@rm -rf $(BUILD)/fastapi && $(PYTHON) -m venv $(BUILD)/fastapi
	@$(BUILD)/fastapi/bin/python $(INSTALL) --constraint constraints.txt -r benches/fastapi.txt
	@touch $@

bench: build $(BUILD)/tools floors $(BUILD)/engines $(BUILD)/fastapi/made  ## the figures, each beside its floor, in one run
	@WEFT_BENCH_FASTAPI=$${WEFT_BENCH_FASTAPI:-$(BUILD)/fastapi/bin/python} $(PYTHON) -m benches

$(ARRAYS)/mpi: benches/arrays/requirements.txt $(ARRAYS)/made
	@$(UV) pip install --python $(ARRAYS) -r $<
	@touch $@

bench-peers: build $(BUILD)/tools floors $(ARRAYS)/mpi  ## transfers compared with NIXL, Mooncake, redis and memcached, and arrays with Ray, zarr and MPI
	@status=0; $(ARRAYS)/bin/python -m benches.arrays || status=$$?; \
	  WEFT_PEERS=$(BUILD)/peers WEFT_NIXL_PLUGINS="$(CURDIR)/$(NIXL)/plugins" $(PYTHON) -m benches.peers; exit $$status

bench-caches: build $(BUILD)/tools $(MODELS)/made  ## a cache beside redis and a folder in LMCache's own benchmark, and beside Mooncake Store
	@WEFT_PEERS=$(BUILD)/peers $(PYTHON) -m benches.caches $(MODELS)/bin/lmcache

$(BUILD)/jobs/made: benches/jobs/requirements.txt $(BUILD)/CURDIR | $(BUILD)/installed
	@echo "weft: making an environment with the programs of the benchmark"
	@rm -rf $(BUILD)/jobs && $(PYTHON) -m venv $(BUILD)/jobs
	@$(BUILD)/jobs/bin/python -m pip install --quiet --disable-pip-version-check -r benches/jobs/requirements.txt
	@touch $@

$(BUILD)/minimap2:
	@$(call NEED,command -v minimap2,minimap2,real jobs)

bench-jobs: build $(BUILD)/tools $(BUILD)/minimap2 $(if $(JOBS_PYTHON),,$(BUILD)/jobs/made)  ## real programs of gigabytes under weft run and with swap, as root; OPTIONS="--jobs duckdb --modes loopback" selects
	@$(PYTHON) -m benches.jobs --python $(or $(JOBS_PYTHON),$(BUILD)/jobs/bin/python) $(OPTIONS)

scale: build $(BUILD)/tools  ## what ten times the nodes, objects, regions, events, adverts and peers cost; fails past twelve times
	@$(PYTHON) -m benches.scale $(SUBJECTS)

format: $(BUILD)/tools  ## formats everything
	@cargo fmt --all
	@$(VENV)/bin/ruff format python tests benches examples
	@$(VENV)/bin/ruff check --fix python tests benches examples

clean:  ## removes what was built
	@rm -rf $(BUILD) $(VENV) target python/weft/_native.abi3.so python/weft/_native.pyi
