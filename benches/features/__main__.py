"""`make bench-features`: every feature through every interface, small and large, sorted by the ratio to an alternative.

`WEFT_BENCH_FEATURES` selects groups.
"""

import json
import os
from contextlib import closing
from dataclasses import asdict

import weft
from benches.features import interface_cases, python_cases
from benches.features.comparison import HEADING, compare
from benches.features.servers import Manager
from benches.features.setting import Setting
from benches.rounds import OUT, selected
from harness.clusters import ENCRYPTED, Cluster
from harness.unavailable import if_available

_GROUPS = {
    "arrays": python_cases.arrays,
    "values": python_cases.values,
    "files": python_cases.files,
    "objects": python_cases.objects,
    "caches": python_cases.caches,
    "regions": python_cases.regions,
    "async": interface_cases.asynchronous,
    "http": interface_cases.http_client,
    "fsspec": interface_cases.file_system,
    "mount": interface_cases.mount,
    "commands": interface_cases.command_line,
}
_LENT_MIB = 768


def main() -> None:
    groups, results = selected("WEFT_BENCH_FEATURES", _GROUPS), []
    with Manager() as alternative, Cluster(ENCRYPTED, 2, _LENT_MIB) as host:
        os.environ.update(ENCRYPTED | host.settings | {"WEFT_SECRET": host.secret, "WEFT_REPLICAS": "2"})
        (folder := host.folder / "files").mkdir()
        with weft.connect(timeout=60) as cluster:
            print(HEADING)
            for group in groups:
                with if_available(group), closing(_GROUPS[group](Setting(cluster, host, alternative, folder))) as cases:
                    for case in cases:
                        results.append(compare(cluster, case._replace(name=f"{group}: {case.name}")))
                        print(results[-1], flush=True)
    results.sort(key=lambda result: -result.ratio)
    print("\nSorted by ratio:", HEADING, *results, sep="\n")
    OUT.mkdir(parents=True, exist_ok=True)
    (OUT / "features.json").write_text(json.dumps(list(map(asdict, results)), indent=1))
    print(f"{OUT / 'features.json'} has every sample.")


if __name__ == "__main__":
    main()
