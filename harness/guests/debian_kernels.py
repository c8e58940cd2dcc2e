"""Debian's stock kernels for guests. They are downloaded with apt and unpacked into `.build`, never installed."""

import re
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

SUITES = {"5.10": "bullseye", "6.1": "bookworm", "6.12": "bookworm"}
"""The release of Debian that has each series."""

_KERNELS = Path(".build/kernels").absolute()
_KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
_TOOL_S = 600


@dataclass(frozen=True)
class Kernel:
    """An unpacked kernel package, in a folder that is named for its release."""

    tree: Path

    @property
    def image(self) -> Path:
        return self.tree / "boot" / f"vmlinuz-{self.tree.name}"

    def load_order(self, modules: Sequence[str]) -> list[Path]:
        """The files of these modules, each after those that it depends on."""
        shown = _output("modprobe", "-d", _base(self.tree), "-S", self.tree.name, "--show-depends", "--all", *modules)
        return [*map(Path, dict.fromkeys(re.findall(r"^insmod (\S+)", shown, re.MULTILINE)))]


def unpacked_kernel(series: str | None = None) -> Kernel:
    """The newest kernel of a series in `SUITES`, or the newest that apt knows. Only the first call downloads it."""
    folder = _KERNELS / series if series else _KERNELS
    if kept := sorted(folder.glob("*/boot/vmlinuz-*")):
        return Kernel(kept[-1].parents[1])
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder) as name:
        options = _lists_of(SUITES[series], Path(name)) if series else []
        release = _newest_release(series, options)
        print(f"weft: unpacking the kernel {release} for guests", flush=True)
        download = ["apt-get", *options, "-qq", "download", f"linux-image-{release}"]
        subprocess.run(download, cwd=name, check=True, timeout=_TOOL_S)
        tree = Path(name, "tree")
        _output("dpkg-deb", "-x", next(Path(name).glob("*.deb")), tree)
        _output("depmod", "-b", _base(tree), release)
        return Kernel(tree.rename(folder / release))


def _newest_release(series: str | None, apt_options: Sequence[str]) -> str:
    """Only the generic kernels count: the one for clouds has no RDMA in software."""
    prefix = rf"{re.escape(series)}\." if series else ""
    pattern = rf"^linux-image-{prefix}[0-9.]+(\+deb[0-9]+|-[0-9]+)-amd64$"
    listed = _output("apt-cache", *apt_options, "search", "--names-only", pattern)
    releases: list[str] = re.findall(r"^linux-image-(\S+)", listed, re.MULTILINE)
    if not releases:
        raise SystemExit("weft: apt knows no kernel for a guest; run apt-get update")
    return max(releases, key=lambda name: [int(number) for number in re.findall(r"\d+", name)])


def _lists_of(suite: str, folder: Path) -> list[str]:
    """Fetch a suite's package lists from this machine's mirrors into a folder, and return apt's options to use them.

    The machine's own sources and lists stay as they are.
    """
    known = _output("apt-get", "indextargets", "--format", "$(LABEL) $(REPO_URI)").splitlines()
    mirrors = {label: mirror for label, _, mirror in (line.rpartition(" ") for line in known)}
    if "Debian" not in mirrors:
        raise SystemExit(f"weft: apt knows no Debian mirror to fetch the kernel of {suite} from; run apt-get update")
    wanted = {"Debian": suite, "Debian-Security": f"{suite}-security"}
    sources, lists = folder / "sources.list", folder / "lists"
    entry = f"deb [arch=amd64 target=Packages signed-by={_KEYRING}] {{}} {{}} main\n"
    sources.write_text("".join(entry.format(mirrors[label], wanted[label]) for label in wanted if label in mirrors))
    (lists / "partial").mkdir(parents=True)
    settings = {"Etc::SourceList": sources, "Etc::SourceParts": "-", "State::Lists": lists, "Cache": folder}
    options = ["-oAPT::Sandbox::User=root", *(f"-oDir::{name}={value}" for name, value in settings.items())]
    _output("apt-get", *options, "-qq", "update")
    return options


def _base(tree: Path) -> Path:
    return tree if (tree / "lib/modules").exists() else tree / "usr"


def _output(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=_TOOL_S).stdout
