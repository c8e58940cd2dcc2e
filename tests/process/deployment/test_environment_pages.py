"""The pages about systemd, Kubernetes, nginx and private authorities: their files are valid and work as written."""

import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

import weft
from harness.machines import DEADLINE_S, Machine
from harness.network import machines
from tests.process.conftest import Pool
from weft.config.cluster_variables import OWN_SETTINGS

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]
MANIFESTS = ROOT / "containers" / "kubernetes.yaml"


def block(page: str, language: str, containing: str) -> str:
    """Return the block of a page that contains a text."""
    blocks = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)
    [found] = [text for text in blocks if containing in text]
    return str(found)


def test_systemd_accepts_coordinator_unit(tmp_path: Path) -> None:
    if not shutil.which("systemd-analyze"):
        pytest.skip("no systemd-analyze here to check the unit with")
    path = tmp_path / "weft-coordinator.service"
    program = str(Path(sys.executable).with_name("weft"))
    path.write_text(block("recipes/systemd.md", "ini", "[Unit]").replace("/opt/weft/bin/weft", program))
    output = subprocess.run(["systemd-analyze", "verify", path], capture_output=True, text=True, timeout=DEADLINE_S)
    assert (output.returncode, output.stderr) == (0, "")


def test_kubernetes_manifests_match_schema() -> None:
    validator = pytest.importorskip("kubernetes_validate")
    for manifest in yaml.safe_load_all(MANIFESTS.read_text()):
        validator.validate(manifest, validator.latest_version(), strict=True)


def test_kubernetes_containers_form_cluster(tmp_path: Path) -> None:
    run_manifests(tmp_path, list(yaml.safe_load_all(MANIFESTS.read_text())), secrets.token_hex(32) + "\n")


def run_manifests(tmp_path: Path, manifests: list[Any], secret: str) -> None:
    """Run what the manifests run, with the variables that Kubernetes sets for their service, and the page's steps."""
    containers = {
        container["name"]: container
        for manifest in manifests
        if "template" in manifest.get("spec", {})
        for container in manifest["spec"]["template"]["spec"]["containers"]
    }
    with machines(tmp_path, "ada", "bob", "eve") as (ada, bob, eve):
        known = {"weft": secret, "spec.nodeName": "bob"}
        linked = {"WEFT_PORT": f"tcp://{ada.address}:8080", "COORDINATOR_PORT": f"tcp://{ada.address}:8080"}
        with (
            started(ada, containers["coordinator"], known, linked, "listening on"),
            started(bob, containers["node"], known, linked, " lending ", ada.address),
        ):
            in_coordinator = in_pod(variables_of(containers["coordinator"], known, linked))
            application = yaml.safe_load(block("recipes/kubernetes.md", "yaml", "secretKeyRef"))
            in_application = in_pod(variables_of(application, known, linked, ada.address))
            assert "bob" in ada.run(*in_coordinator, "weft", "status")
            eve.run(*in_application, "python", "-c", "import weft; weft.connect().array('x', (100,), 'i8')[:] = 3")
            assert "encryption: on" in ada.run(*in_coordinator, "weft", "encryption", "on")
            total = eve.run(*in_application, "python", "-c", "import weft; print(weft.connect().array('x')[:].sum())")
            assert int(total) == 300


def variables_of(container: Any, known: dict[str, str], linked: dict[str, str], host: str = "weft") -> dict[str, str]:
    """Resolve a container's `env` as the kubelet does. `host` stands for the service's name."""
    values = dict(linked)
    for variable in container["env"]:
        source = variable.get("valueFrom", {})
        name = source.get("secretKeyRef", {}).get("name") or source.get("fieldRef", {}).get("fieldPath")
        values[variable["name"]] = known[name] if name else variable["value"].replace("//weft:", f"//{host}:")
    return values


def in_pod(variables: dict[str, str]) -> list[str]:
    return ["env", *(f"{name}={value}" for name, value in variables.items())]


@contextmanager
def started(
    machine: Machine, container: Any, known: dict[str, str], linked: dict[str, str], ready: str, host: str = "weft"
) -> Iterator[None]:
    """Run a container's command on a machine, from when it is ready."""
    values = variables_of(container, known, linked, host)
    words = [re.sub(r"\$\((\w+)\)", lambda match: values[match[1]], str(word)) for word in container["args"]]
    words = ["256MiB" if word == "4GiB" else word for word in words]
    with machine.start(*in_pod(values), "weft", *words) as process:
        try:
            assert process.stdout is not None
            assert any(ready in line for line in process.stdout), f"{container['name']} did not start"
            yield
        finally:
            process.terminate()


@pytest.mark.parametrize("path", ["", "/weft"])
def test_names_with_slashes_work_behind_nginx(
    pool: Pool, tmp_path: Path, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    nginx = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    if nginx is None:
        pytest.skip("nginx is not installed")
    server = block("recipes/nginx.md", "nginx", "proxy_pass")
    for key in ("weft.pem", "weft.key"):
        server = re.sub(rf"^.*{key};\n", "", server, flags=re.MULTILINE)
    # Without its TLS, nginx's workers get the token only from a client that trusts other local users.
    monkeypatch.setenv("WEFT_SECRET", os.fsdecode(pool.secret))
    monkeypatch.setenv("WEFT_ENCRYPTION", "off")
    port = pool.crew.ports.first + 90
    server = server.replace("listen 443 ssl", f"listen 127.0.0.1:{port}").replace("http://127.0.0.1:8080", pool.url)
    if path:
        server = server.replace("location /", f"location {path}/").replace(f"{pool.url};", f"{pool.url}/;")
    folders = "".join(f"{kind}_temp_path {tmp_path}/{kind};" for kind in ("client_body", "proxy", "fastcgi"))
    others = "".join(f"{kind}_temp_path {tmp_path}/{kind};" for kind in ("uwsgi", "scgi"))
    http = f"http {{ access_log off; {folders} {others} {server} }}"
    (tmp_path / "nginx.conf").write_text(f"daemon off; pid {tmp_path}/pid; error_log stderr; events {{}} {http}")
    with subprocess.Popen([nginx, "-e", "stderr", "-p", tmp_path, "-c", tmp_path / "nginx.conf"]) as process:
        try:
            with weft.connect(f"http://127.0.0.1:{port}{path}", secret=pool.secret) as cluster:
                with cluster.region("nginx/region", size="2MiB").attach("exclusive") as memory:
                    memory.write(0, b"hello")
                cluster.put(b"content", name="nginx/file")
                assert cluster.get("nginx/file") == b"content"
                cluster.region("nginx/region").delete()
        finally:
            process.terminate()


def test_certificates_of_private_authority_are_accepted(tmp_path: Path) -> None:
    if not shutil.which("openssl"):
        pytest.skip("no openssl here to make certificates with")
    authority = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=company"
    commands = f"{authority} -keyout ca.key -out ca.pem\n{block('reference/security.md', 'sh', 'gpu-1.names')}"
    subprocess.run(["sh", "-ec", commands], cwd=tmp_path, check=True, capture_output=True, timeout=DEADLINE_S)
    environment = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
    for variable, file in {"WEFT_TLS_CA": "ca.pem", "WEFT_TLS_CERT": "gpu-1.pem", "WEFT_TLS_KEY": "gpu-1.key"}.items():
        environment[variable] = str(tmp_path / file)
    program = "import os; from weft.client.connection.security import configure_tls; print(configure_tls(os.environ))"
    names = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=True
    )
    assert "gpu-1" in names.stdout


def test_container_engine_has_documented_flags() -> None:
    engine = shutil.which("podman") or shutil.which("docker")
    if engine is None:
        pytest.skip("neither podman nor docker is installed")
    known = subprocess.run([engine, "run", "--help"], capture_output=True, text=True, timeout=DEADLINE_S).stdout
    [command] = [line for line in block("recipes/containers.md", "sh", "make wheel").splitlines() if " run " in line]
    flags = [word for word in shlex.split(command) if word.startswith("--")]
    assert len(flags) >= 4
    assert [flag for flag in flags if not re.search(rf"{flag}\b", known)] == []
