# Each target sets up what it needs on a fresh machine. `make` alone lists the common ones.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

VENV := .venv
PYTHON := $(VENV)/bin/python
BUILD := .build
# Python compiles each module at its first import; pip would compile all of them, which takes longer than fetching them.
INSTALL := -m pip install --quiet --disable-pip-version-check --no-compile
# Installs the named entries of tests/environments.toml, unless they are up to date.
SET_UP := $(PYTHON) -m tests.environments --build $(BUILD)
# Cargo and maturin must configure PyO3 alike, or each would compile the bindings again.
PYO3 := PYO3_CONFIG_FILE="$(CURDIR)/packaging/pyo3-config.txt" PYO3_BUILD_EXTENSION_MODULE=1
wheels: PYO3 :=
CHECK_TOOLCHAIN := sh packaging/check_toolchain.sh
MATURIN = $(PYO3) PATH="$(CURDIR)/$(VENV)/bin:$$PATH" VIRTUAL_ENV="$(CURDIR)/$(VENV)" $(VENV)/bin/maturin
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# With these, maturin refuses .venv, pip installs elsewhere or not at all, and cargo puts its results into another folder.
unexport CONDA_PREFIX PIP_USER PIP_TARGET PIP_PREFIX PYTHONPATH CARGO_BUILD_TARGET
# `dev` compiles sooner, and `release` is what wheels have.
PROFILE := dev
wheel test-gate test-plugin bench-plugin bench bench-peers bench-caches bench-jobs bench-datasets test-datasets: PROFILE := release
# Tests start hundreds of processes; each would compile Weft anew where the environment forbids to keep what it compiled.
unexport PYTHONDONTWRITEBYTECODE
# Tests and tools of this project find the floors here.
export WEFT_FLOORS := $(CURDIR)/$(BUILD)/floor

PREFIX := /usr/local
PRELOAD := python/weft/libweft_preload.so
LIBWEFT := $(CARGO_TARGET_DIR)/release/libweft.so

.PHONY: help help-all build wheel wheels libweft install nixl docs demo coordinator format clean

# Prints the heading (1), and the targets whose names match (2), with the comments that follow `##`.
GROUP = printf '\n%s\n' '$(1)'; grep -hE '^($(2)):.*\#\#' $(MAKEFILE_LIST) | sed -E 's/^([^:]+):.*\#\# */  make \1\t/' | expand -t 26

help:
	@$(call GROUP,Start here,demo|coordinator|test)
	@$(call GROUP,Build,build|wheel|docs|clean)
	@$(call GROUP,After an edit,quick|format|test-all)
	@printf '\n`make help-all` lists all targets.\n'

help-all:
	@$(call GROUP,Start here,demo|coordinator|test)
	@$(call GROUP,Build and install,build|wheels?|lib[a-z_.]+|install|nixl|docs|clean)
	@$(call GROUP,After an edit,quick|check|format|coverage)
	@$(call GROUP,Long checks,sim|chaos|fuzz|test-[a-z]+)
	@$(call GROUP,Benchmarks,bench[a-z-]*|scale)

build: $(BUILD)/installed  ## makes .venv with Weft installed; PROFILE=release builds its Rust core as for a wheel

# The file .build/CURDIR changes when that variable does, and so does .build/PROFILE. The scripts in .venv name this
# folder, and its core has one profile.
$(BUILD)/CURDIR $(BUILD)/PROFILE: FORCE
	@mkdir -p $(BUILD); echo "$($(@F))" | cmp -s - $@ || echo "$($(@F))" >$@

# A rule without a recipe: where .venv or its Python is gone, or somebody made .venv anew, the next one runs again.
FORCE $(PYTHON) $(VENV)/pyvenv.cfg:

$(BUILD)/venv: constraints.txt .python-version $(BUILD)/CURDIR $(PYTHON) $(VENV)/pyvenv.cfg
	@echo "weft: making .venv"
	@python3 -c 'import sys; sys.exit("weft needs Python 3.14 or newer, this is " + sys.version.split()[0] if sys.version_info < (3, 14) else 0)'
	@grep -qsF "$(CURDIR)/$(VENV)" $(VENV)/bin/activate && $(PYTHON) -c 'import pip' 2>/dev/null || \
	  python3 -m venv --clear $(VENV) || { echo "weft: python3 -m venv failed; on Debian: apt-get install python3-venv"; exit 1; }
	@touch $@

DEPENDENCIES := $$($(PYTHON) -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"])')

# Weft without its Rust core. maturin later replaces the two files that this writes.
$(BUILD)/python: $(BUILD)/venv pyproject.toml
	@echo "weft: installing the Python packages"
	@$(PYTHON) $(INSTALL) --constraint constraints.txt $(DEPENDENCIES)
	@echo "$(CURDIR)/python" >"$$($(PYTHON) -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/weft_memory.pth"
	@test -e $(VENV)/bin/weft || printf '#!/bin/sh\nexec "%s" -P -m weft.cli "$$@"\n' "$(CURDIR)/$(PYTHON)" >$(VENV)/bin/weft
	@chmod +x $(VENV)/bin/weft
	@touch $@

# `core` is Weft without the library of `weft run`, and `installed` is all of it. One Cargo call builds both libraries, so
# that jemalloc compiles in parallel with the Rust crates, while pip installs the packages. maturin then compiles
# nothing: it writes the core's types to _native.pyi, and installs Weft.
WITH_PRELOAD = $(filter installed,$(@F))
CRATES = --package weft-native --features weft-native/extension-module $(if $(WITH_PRELOAD),--package weft-preload)

$(BUILD)/core $(BUILD)/installed: $(BUILD)/venv $(BUILD)/PROFILE pyproject.toml Cargo.toml Cargo.lock .cargo/config.toml packaging/pyo3-config.txt $(shell find rust -type f)
	@$(CHECK_TOOLCHAIN)
	@test -z "$(WITH_PRELOAD)" || test $(words $(CARGO_TARGET_DIR)) = 1 || { echo "weft: jemalloc cannot be built in a path with spaces; export CARGO_TARGET_DIR=/a/path/without"; exit 1; }
	@echo "weft: building the Rust core$(if $(WITH_PRELOAD), and the library of weft run) (a few minutes the first time)"
	@$(PYTHON) $(INSTALL) --constraint constraints.txt maturin $(DEPENDENCIES) & packages=$$!; \
	  total=$$(cargo tree --quiet --edges normal,build --prefix none $(CRATES) | cut -d' ' -f1,2 | sort -u | grep -c .); \
	  $(PYO3) cargo build --verbose --color never --profile $(PROFILE) $(CRATES) 2>&1 | tee $(BUILD)/build.log | \
	    $(PYTHON) packaging/build_progress.py $$total || { grep -vE '^ +(Compiling|Dirty|Fresh|Running) ' $(BUILD)/build.log; exit 1; }; \
	  wait $$packages
	@$(if $(WITH_PRELOAD),install -m 755 $(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)/libweft_preload.so,rm -f $(BUILD)/installed) $(PRELOAD)
	@$(MATURIN) develop --profile $(PROFILE) --generate-stubs >$(BUILD)/install.log 2>&1 || { cat $(BUILD)/install.log; exit 1; }
	@touch $(BUILD)/python $(BUILD)/core $@

# Tags the newest wheel for older Pythons too. pip then refuses it there by its Requires-Python, and names the version to
# install. By the tag, it would only say "not a supported wheel on this platform".
RETAG = $(PYTHON) $(INSTALL) --constraint constraints.txt wheel==0.48.0 && \
  $(PYTHON) -m wheel tags --remove --python-tag cp311 "$$(ls -t dist/*.whl | head -n 1)" >/dev/null

wheel: build  ## makes dist/weft_memory-*.whl, to install on machines without Rust
	@$(MATURIN) build --generate-stubs --release --out dist >$(BUILD)/wheel.log 2>&1 || { cat $(BUILD)/wheel.log; exit 1; }
	@$(RETAG)
	@ls -t dist/*.whl | head -n 1

# zig has the C library of every age and machine, so one computer builds for all.
wheels: $(BUILD)/venv  ## makes dist/*.whl for every Linux since 2018, on x86-64 and on ARM64; needs rustup
	@$(CHECK_TOOLCHAIN)
	@$(PYTHON) $(INSTALL) --constraint constraints.txt maturin cargo-zigbuild==0.25.1 ziglang==0.17.1
	@test ! -e $(PRELOAD) || cp $(PRELOAD) $(BUILD)/
	@for machine in aarch64 x86_64; do \
	  target=$$machine-unknown-linux-gnu; echo "weft: building for $$machine"; \
	  { rustup target add $$target && \
	    PATH="$(CURDIR)/$(VENV)/bin:$$PATH" cargo zigbuild --release --target $$target.2.28 --package weft-preload && \
	    install -m 755 $(CARGO_TARGET_DIR)/$$target/release/libweft_preload.so $(PRELOAD) && \
	    $(MATURIN) build --generate-stubs --release --zig --target $$target --compatibility manylinux_2_28 --out dist && \
	    $(RETAG); \
	  } >$(BUILD)/wheels.log 2>&1 || { cat $(BUILD)/wheels.log; exit 1; }; done
	@test ! -e $(BUILD)/libweft_preload.so || mv $(BUILD)/libweft_preload.so $(PRELOAD)
	@ls -t dist/*manylinux_2_28*.whl | head -n 2

libweft:  ## builds the library for C, target/release/libweft.so; its header is rust/capi/include/weft.h
	@$(CHECK_TOOLCHAIN)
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
	  plugin() { c++ -std=c++23 -O2 -fPIC -shared -Ipackaging/nixl/include -Irust/capi/include \
	    $$(printf -- "-isystem $$source/src/%s " api/cpp core core/telemetry utils infra) "$${@:2}" \
	    -L$(NIXL)/plugins -lweft -Wl,-rpath,'$$ORIGIN' -o $(NIXL)/plugins/libplugin_$$1.so; }; \
	  plugin WEFT packaging/nixl/backend.cpp; \
	  test -z "$(WITH_UCCL)" || plugin UCCL $$source/src/plugins/uccl/*.cpp $$source/src/utils/serdes/serdes.cpp
	@echo "export NIXL_PLUGIN_DIR=$(CURDIR)/$(NIXL)/plugins"

# Without userfaultfd, `weft run` cannot work, so its library is not built.
demo: $(BUILD)/venv  ## starts a cluster on this machine, pages real files through it, kills a lender, and runs sort under weft run
	@$(MAKE) --silent $(BUILD)/$$($(PYTHON) packaging/has_userfaultfd.py && echo installed || echo core)
	@$(VENV)/bin/weft demo $(FILE)

coordinator: $(BUILD)/python  ## starts the coordinator on port 8080; needs only Python; OPTIONS="--port 8000" passes flags
	@exec $(PYTHON) -P -m weft.coordinator $(OPTIONS)

docs: build  ## builds the manual as a searchable site, with the API and command references
	@$(SET_UP) sphinx
	@PATH="$(CURDIR)/$(VENV)/bin:$$PATH" $(PYTHON) -m sphinx --quiet --fail-on-warning --fresh-env \
	  --conf-dir docs/site --doctree-dir $(BUILD)/doctrees . $(BUILD)/site
	@echo "weft: open $(BUILD)/site/index.html"

# Building and installing also work without the folders `tests` and `benches`.
-include tests/tests.mk benches/benches.mk

format: build  ## formats everything
	@$(SET_UP) tools
	@cargo fmt --all
	@$(VENV)/bin/ruff format python harness tests benches examples docs/site/conf.py
	@$(VENV)/bin/ruff check --fix python harness tests benches examples docs/site/conf.py

clean:  ## removes what was built
	@rm -rf $(BUILD) $(VENV) target python/weft/_native.abi3.so python/weft/_native.pyi $(PRELOAD)
