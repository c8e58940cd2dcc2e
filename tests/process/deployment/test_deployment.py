"""The manual's commands for the container image and for Kubernetes; `make test-deployment` runs these."""

import base64
import json
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from harness.machines import Machine
from harness.network import machines
from harness.waiting import wait_until
from tests.process.deployment.test_environment_pages import ROOT, block, run_manifests
from tests.process.deployment.test_host_setup import JOIN, MAP, podman_shell, require

pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(900)]

API_SERVER = """
openssl genrsa -out accounts.key 2048
echo 'token,admin,admin,system:masters' >tokens
kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
kubectl config set-credentials admin --token token
kubectl config set-context test --cluster test --user admin && kubectl config use-context test
exec kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --token-auth-file tokens \\
    --advertise-address "$0" --service-cluster-ip-range 10.96.0.0/24 --service-account-issuer test \\
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key >log 2>&1
"""


def newest_wheel() -> Path:
    wheels = list((ROOT / "dist").glob("*.whl"))
    if not wheels:
        pytest.skip("there is no wheel; `make test-deployment` builds it")
    return max(wheels, key=lambda wheel: wheel.stat().st_mtime)


@pytest.mark.parametrize("version", ["3.11", "3.13", "3.14", "3.15"])
def test_wheel_installs_or_names_the_required_python(version: str, tmp_path: Path) -> None:
    """An image that is based on Debian 12 has Python 3.11, and one on Debian 13 has 3.13."""
    options = ["--no-index", "--no-deps", "--no-compile", "--python-version", version, "--target", str(tmp_path)]
    command = [sys.executable, "-m", "pip", "install", *options, str(newest_wheel())]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    is_too_old = version in ("3.11", "3.13")
    assert done.returncode == int(is_too_old), done.stderr
    assert (f"requires a different Python: {version}.0 not in '>=3.14'" in done.stderr) == is_too_old, done.stderr


def test_image_builds_and_runs(tmp_path: Path) -> None:
    """The base image is made of debootstrap's files and this Python, so that no registry is needed."""
    require("podman")
    require("debootstrap")
    newest_wheel()
    _, build, start, invite = block("recipes/containers.md", "sh", "make wheel").splitlines()
    prepare = f"""
        debootstrap --variant=minbase --include=ca-certificates,libffi8,libsqlite3-0 bookworm base >/dev/null
        cp -a {sys.base_prefix}/. base/usr/local/ && chroot base ldconfig
        cp {ssl.get_default_verify_paths().cafile} base/etc/host-cas.pem
        printf '[global]\\ncert = /etc/host-cas.pem\\n' >base/etc/pip.conf
        tar -C base -c . | podman import - docker.io/library/python:3.15-slim
    """
    with machines(tmp_path, "ada") as (ada,):
        shell = podman_shell(ada.home, [])
        # The build downloads packages, so it runs in this network namespace.
        subprocess.run([*shell, f"{prepare}\ncd {ROOT}\n{build}"], check=True)
        try:
            ada.run(*shell, start)
            wait_until(lambda: " lending " in ada.run(*shell, "podman logs weft 2>&1"))
            assert JOIN.findall(ada.run(*shell, invite))
            assert int(ada.run(*shell, 'podman exec weft python -c "$0"', MAP)) == 2 << 24
        finally:
            ada.run(*shell, "podman rm --all --force --time 0")


@contextmanager
def api_server(machine: Machine) -> Iterator[None]:
    """Run Kubernetes's API server, and point the machine's kubectl at it."""
    with ExitStack() as stack:
        for script in ("exec etcd >etcd.log 2>&1", API_SERVER):
            process = stack.enter_context(machine.start("sh", "-ec", script, machine.address))
            stack.callback(process.kill)
        wait_until(lambda: machine.try_run("kubectl", "get", "namespace", "default").returncode == 0, deadline_s=120)
        yield


def test_kubernetes_accepts_the_manifests(tmp_path: Path) -> None:
    """There is no kubelet, so the pods' commands and the one of `kubectl exec` run on simulated machines."""
    require("kube-apiserver")
    *commands, in_pod = block("recipes/kubernetes.md", "sh", "kubectl apply").splitlines()
    assert in_pod == "kubectl exec deploy/weft -- weft status"
    for name in ("control", "pods"):
        (tmp_path / name).mkdir()
    with machines(tmp_path / "control", "ada") as (ada,), api_server(ada):
        ada.run("sh", "-ec", "\n".join([f"cd {ROOT}", *commands]))
        secret = json.loads(ada.run("kubectl", "get", "secret", "weft", "-o", "json"))["data"]["secret"]
        stored = json.loads(ada.run("kubectl", "get", "deployment,daemonset", "-o", "json"))["items"]
    run_manifests(tmp_path / "pods", stored, base64.b64decode(secret).decode())
