"""Two vLLM engines, one after the other, each with an LMCache of its own: the second finds what the first computed.

Then SGLang's host pool, two NIXL agents, and two vLLM servers over NIXL.
`make test-engines ENGINES=sglang` selects.
"""

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import weft
from harness.ports import free_port
from tests.engines.disaggregated import prefill_and_decode
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

HERE = Path(__file__).parent
MODEL = os.environ.get("MODEL", "HuggingFaceTB/SmolLM2-135M-Instruct")
PROMPTS = ("1", "2")
CHUNK_TOKENS = 256
DEADLINE_S = 1_800.0
SECRET = "the secret of the tests of engines, long enough"
# The engines report their use to their makers unless they are told not to.
QUIET = {"DO_NOT_TRACK": "1", "VLLM_NO_USAGE_STATS": "1", "LMCACHE_TRACK_USAGE": "false"}
ON_CPUS = {"VLLM_CPU_KVCACHE_SPACE": "1", "VLLM_CPU_OMP_THREADS_BIND": "nobind", "PYTHONHASHSEED": "0"}


def ended(child: Child) -> list[str]:
    if child.wait(DEADLINE_S) != 0:
        sys.exit("\n".join(child.lines[-40:]))
    return child.lines


def answers_of_new_engine(crew: Crew, cluster: weft.Cluster) -> list[dict[str, Any]]:
    """Start an LMCache with nothing in its own memory and an engine, ask it, and end both."""
    store = {"type": "native_plugin", "module_path": "weft.kv", "class_name": "Blocks"}
    store["adapter_params"] = {"cache": "chat", "name": "smollm2", "coordinator": cluster.url, "timeout": 5}
    port = free_port()
    lmcache = crew.start(
        "LMCache",
        *(str(Path(sys.executable).with_name("lmcache")), "server", "--host", "127.0.0.1", "--port", str(port)),
        *("--http-host", "127.0.0.1", "--http-port", str(free_port()), "--l1-size-gb", "1", "--eviction-policy", "LRU"),
        *("--supported-transfer-mode", "auto", "--l2-adapter", json.dumps(store)),
    )
    connector = {"kv_connector": "LMCacheMPConnector", "kv_role": "kv_both"}
    connector["kv_connector_extra_config"] = {"lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": port}
    lines = ended(crew.start("vLLM", str(HERE / "ask.py"), MODEL, json.dumps(connector), *PROMPTS))
    answers = [json.loads(line.partition("answer ")[2]) for line in lines if line.startswith("answer {")]
    block_count, ends_s = sum(answer["tokens"] // CHUNK_TOKENS for answer in answers), time.monotonic() + 60
    with cluster.cache("chat") as cache:
        while cache.stats().total.blocks < block_count:
            assert time.monotonic() < ends_s, "LMCache did not store every block:\n" + "\n".join(lmcache.lines[-40:])
            time.sleep(0.1)
    lmcache.end()
    return answers


def vllm(crew: Crew, cluster: weft.Cluster) -> None:
    computed, found = answers_of_new_engine(crew, cluster), answers_of_new_engine(crew, cluster)
    assert len(computed) == len(PROMPTS)
    for first, second in zip(computed, found, strict=True):
        print(
            f"vLLM: {second['cached']} of {second['tokens']} tokens from the cache, first token after "
            f"{second['first_token_s']:.2f} s instead of {first['first_token_s']:.2f}: {second['text']!r}"
        )
        assert (first["cached"], second["cached"]) == (0, first["tokens"] // CHUNK_TOKENS * CHUNK_TOKENS)
        assert first["text"] == second["text"]


def sglang(crew: Crew, cluster: weft.Cluster) -> None:
    print(ended(crew.start("SGLang", str(HERE / "hicache.py"), environment={COORDINATOR: cluster.url}))[-1])


def nixl(crew: Crew, _: weft.Cluster) -> None:
    for backend in ("WEFT", "UCCL"):
        if Path(os.environ["NIXL_PLUGIN_DIR"], f"libplugin_{backend}.so").exists():
            lines = ended(crew.start("NIXL", str(HERE / "nixl_agents.py"), backend))
            print(next(line for line in lines if line.startswith("NIXL, ")))
        else:
            print(f"NIXL, {backend}: skipped; `make nixl NIXL_VERSION=1.4.0 WITH_UCCL=1` builds it")


def disaggregated(crew: Crew, _: weft.Cluster) -> None:
    if Path(os.environ["NIXL_PLUGIN_DIR"], "libplugin_WEFT.so").exists():
        print(prefill_and_decode(crew, MODEL))
    else:
        print("vLLM over NIXL: skipped; `make nixl NIXL_VERSION=1.4.0` builds the backend")


with Crew({"WEFT_SECRET": SECRET, **QUIET, **ON_CPUS}, without=OWN_SETTINGS) as processes:
    url = start_coordinator(processes)
    for name in ("ada", "grace"):
        start_node(processes, name, url, 512 << 20)
    with weft.connect(url, secret=SECRET) as pool:
        for check in (vllm, sglang, nixl, disaggregated):
            if check.__name__ in sys.argv[1:] or not sys.argv[1:]:
                check(processes, pool)
