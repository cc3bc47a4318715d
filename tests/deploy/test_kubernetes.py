# deploy/kubernetes.yaml with a real API server and controllers, on loopback. There is no kubelet,
# so the pods stay pending; test_pods.py runs what they would.
from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import signal
import subprocess

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.cluster.harness import TOP, free_ports, until
from tests.connectors.servers import Server, program
from tests.deploy.programs import DEPLOY, environment, run


def flags(**named):
    return [f"--{name.replace('_', '-')}={value}" for name, value in named.items()]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("kubernetes")


@pytest.fixture(scope="module")
def kubectl(folder):
    etcd, api, controllers, client = map(program, ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl"])
    port, token = free_ports(3), secrets.token_hex()
    store, peers = f"http://127.0.0.1:{port + 1}", f"http://127.0.0.1:{port + 2}"
    key, tokens, config = folder / "accounts.key", folder / "tokens.csv", folder / "kubeconfig"
    pem = serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    key.write_bytes(ec.generate_private_key(ec.SECP256R1()).private_bytes(*pem))
    tokens.write_text(f"{token},admin,1,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(folder / "apiserver.crt")}
    config.write_text(
        json.dumps(
            {
                "clusters": [{"name": "test", "cluster": cluster}],
                "users": [{"name": "test", "user": {"token": token}}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "shop"}}],
                "current-context": "test",
            }
        )
    )
    of_etcd = flags(
        data_dir=folder / "etcd",
        listen_client_urls=store,
        advertise_client_urls=store,
        listen_peer_urls=peers,
        initial_advertise_peer_urls=peers,
        initial_cluster=f"default={peers}",
    )
    of_api = flags(
        etcd_servers=store,
        bind_address="127.0.0.1",
        advertise_address="127.0.0.1",
        secure_port=port,
        endpoint_reconciler_type="none",
        cert_dir=folder,
        token_auth_file=tokens,
        service_account_key_file=key,
        service_account_signing_key_file=key,
        service_account_issuer="https://127.0.0.1",
        service_cluster_ip_range="192.0.2.0/24",
    )
    of_controllers = flags(
        kubeconfig=config, secure_port=0, leader_elect="false", controllers="statefulset,serviceaccount,disruption"
    )
    variables, command = environment(folder), [client, f"--kubeconfig={config}"]

    def is_ready():
        asked = subprocess.run([*command, "get", "--raw=/readyz"], env=variables, capture_output=True, check=False)
        return asked.returncode == 0

    with contextlib.ExitStack() as stack:
        stack.enter_context(Server([etcd, *of_etcd], port + 1, folder / "etcd.log", env=variables))
        stack.enter_context(Server([api, *of_api], port, folder / "api.log", env=variables))
        until(is_ready, "the API server", timeout_s=120)
        # It has no port of its own.
        stack.enter_context(Server([controllers, *of_controllers], port, folder / "controllers.log", env=variables))

        def kubectl(*words):
            return run(*command, *words, env=variables)

        kubectl("create", "namespace", "shop")
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        kubectl("label", "namespace", "shop", *levels)
        kubectl("apply", "--validate=strict", "--warnings-as-errors", "--filename", DEPLOY / "kubernetes.yaml")
        yield kubectl


def test_the_manifest_makes_five_pods_with_volumes_in_a_restricted_namespace(kubectl):
    def items(kind):
        return json.loads(kubectl("get", kind, "--output=json"))["items"]

    until(lambda: len(items("pods")) == 5, "five pods", timeout_s=120)
    assert [pod["spec"]["hostname"] for pod in items("pods")] == [f"idunno-{n}" for n in range(5)]
    assert [claim["metadata"]["name"] for claim in items("pvc")] == [f"data-idunno-{n}" for n in range(5)]
    until(lambda: items("pdb")[0]["status"]["desiredHealthy"] == 4, "a budget that keeps four pods")


def test_the_update_of_the_guide_waits_while_other_pods_are_down(kubectl, folder):
    def images():
        pods = json.loads(kubectl("get", "pods", "--output=json"))["items"]
        return [pod["spec"]["containers"][0]["image"] for pod in pods]

    def set_ready(number, is_ready=True):
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        kubectl("patch", "pod", f"idunno-{number}", "--subresource=status", "--patch", json.dumps({"status": status}))

    def wait_for_refusal():
        before = log.read_text().count("disruption budget")
        until(lambda: log.read_text().count("disruption budget") > before, "a refused eviction", timeout_s=60)

    section = (TOP / "docs/integrations/deployment.md").read_text().partition("### Keep the quorum")[2]
    turn_off, update = re.findall(r"```bash\n(.*?)```", section, re.DOTALL)
    variables, log = environment(folder, KUBECONFIG=str(folder / "kubeconfig"), NAMESPACE="shop"), folder / "update.log"
    until(lambda: len(images()) == 5, "five pods", timeout_s=120)
    for number in range(5):
        set_ready(number, number not in (1, 2))
    run("bash", "-c", turn_off, env=variables)
    kubectl("apply", "--filename", DEPLOY / "kubernetes.yaml")
    kubectl("set", "image", "statefulset/idunno", "node=new")
    with log.open("w") as errors:
        updating = subprocess.Popen(["bash", "-c", update], env=variables, stderr=errors, process_group=0)
    try:
        wait_for_refusal()
        assert images() == ["idunno"] * 5
        set_ready(1)
        set_ready(2)
        for number in range(4):
            expected = ["new"] * (number + 1) + ["idunno"] * (4 - number)
            until(lambda expected=expected: images() == expected, "the next pod", timeout_s=60)
            wait_for_refusal()
            assert images() == expected
            set_ready(number)
        until(lambda: images() == ["new"] * 5, "the last pod", timeout_s=60)
        assert updating.wait(60) == 0
    finally:
        if updating.poll() is None:
            os.killpg(updating.pid, signal.SIGKILL)
            updating.wait()
