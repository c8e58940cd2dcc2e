# The benchmarks, and the baseline programs (floors) that they compare with. The Makefile at the root includes this file.

.PHONY: bench-datasets bench bench-peers bench-caches bench-features bench-jobs bench-plugin scale

bench-datasets: build  ## the dataset cache against its source, fsspec's simplecache and rclone's cache; as root, needs micromamba
	@$(SET_UP) arrays sources seaweedfs
	@$(WITH_SOURCES) $(BUILD)/arrays/bin/python -m benches.datasets

bench: build floors  ## the figures, each beside its floor, in one run
	@$(SET_UP) tools postgres fastapi
	@WEFT_BENCH_FASTAPI=$${WEFT_BENCH_FASTAPI:-$(BUILD)/fastapi/bin/python} $(PYTHON) -m benches

bench-peers: build floors  ## transfers compared with NIXL, Mooncake, redis and memcached, and arrays with Ray, zarr and MPI
	@$(SET_UP) tools arrays-mpi
	@status=0; $(BUILD)/arrays/bin/python -m benches.arrays || status=$$?; \
	  WEFT_PEERS=$(BUILD)/peers WEFT_NIXL_PLUGINS="$(CURDIR)/$(NIXL)/plugins" $(PYTHON) -m benches.peers; exit $$status

bench-caches: build  ## a cache beside redis and a folder in LMCache's own benchmark, and beside Mooncake Store
	@$(SET_UP) tools models
	@WEFT_PEERS=$(BUILD)/peers $(PYTHON) -m benches.caches $(BUILD)/models/bin/lmcache

bench-features: build  ## every feature through every interface, compared with what a user would otherwise use
	@$(SET_UP) arrays
	@WEFT_BENCH_ROUNDS=$${WEFT_BENCH_ROUNDS:-3} $(BUILD)/arrays/bin/python -m benches.features

bench-jobs: build  ## real programs of gigabytes under weft run and with swap, as root; OPTIONS="--jobs duckdb --modes loopback" selects
	@$(SET_UP) tools minimap2 $(if $(JOBS_PYTHON),,jobs)
	@$(PYTHON) -m benches.jobs --python $(or $(JOBS_PYTHON),$(BUILD)/jobs/bin/python) $(OPTIONS)

bench-plugin: build $(BUILD)/floor/plugin  ## the transport tcpx compared with a C program, over NVIDIA's Socket transport or PLUGIN=PATH
	@$(SET_UP) tools $(if $(PLUGIN),,nccl)
	@$(FOR_NET_PLUGIN) WEFT_NET_PLUGIN=$(NET_PLUGIN) $(PYTHON) -m benches.net_plugin

scale: build  ## what ten times the nodes, objects, regions, events, adverts and peers cost; fails past twelve times
	@$(SET_UP) tools
	@$(PYTHON) -m benches.scale $(SUBJECTS)

floors: $(BUILD)/floor/net $(BUILD)/floor/paging $(BUILD)/floor/http $(BUILD)/floor/unpack $(BUILD)/floor/copy $(BUILD)/floor/threads.so $(BUILD)/floor/gcm

# Without OpenSSL's headers, this floor is not built, and the suite `arrays` reports that.
$(BUILD)/floor/gcm: benches/floor/gcm.c benches/floor/floor.h
	@python3 -m tests.environments --build $(BUILD) openssl
	@mkdir -p $(BUILD)/floor
	@if cc -E -include openssl/evp.h -x c /dev/null >/dev/null 2>&1; then cc -O2 -Wall -Wextra -Werror $< -o $@ -lcrypto; fi

$(BUILD)/floor/threads.so: benches/floor/threads.c benches/floor/floor.h
	@mkdir -p $(BUILD)/floor
	@cc -O2 -Wall -Wextra -Werror -pthread -shared -fPIC $< -o $@

$(BUILD)/floor/%: benches/floor/%.c benches/floor/floor.h
	@mkdir -p $(BUILD)/floor
	@cc -O2 -Wall -Wextra -Werror -pthread $< -o $@
