# Read before jemalloc's own makefile; see .cargo/config.toml. Cargo sets PROFILE.
# Without forced inlining and at -O1, jemalloc compiles in less than half the time. Release builds keep both.
ifeq ($(PROFILE),debug)
%.pic.o: CPPFLAGS += -O1 -fno-unroll-loops -Dalways_inline=unused
endif
