"""A Kubernetes cluster of one node, with just the components that the guide's manifests need."""

import json
import ssl
import urllib.request
from functools import cache
from pathlib import Path
from typing import Any

from system import eventually, run, start

NODE_ADDRESS = "192.0.2.1"
API = "https://127.0.0.1:6443"
# The guest has no network, so the token is not a secret.
BEARER = "guest"
KUBECONFIG = "/root/.kube/config"

KEYS = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node \
    -addext subjectAltName=IP:127.0.0.1 -keyout /root/node.key -out /root/node.crt
openssl pkey -in /root/node.key -pubout -out /root/node.pub
"""
CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
cni.bin_dir = "/usr/lib/cni"
cni.conf_dir = "/root/cni"
"""
POD_NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "203.0.113.0/24"}}],
}
CLIENT = {
    "apiVersion": "v1",
    "kind": "Config",
    "clusters": [
        {"name": "guest", "cluster": {"server": API, "certificate-authority": "/root/node.crt"}}
    ],
    "users": [{"name": "admin", "user": {"token": BEARER}}],
    "contexts": [{"name": "guest", "context": {"cluster": "guest", "user": "admin"}}],
    "current-context": "guest",
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "tlsCertFile": "/root/node.crt",
    "tlsPrivateKeyFile": "/root/node.key",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "makeIPTablesUtilChains": False,
    "runtimeRequestTimeout": "10m",
}
API_SERVER = f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 \
    --advertise-address {NODE_ADDRESS} --service-cluster-ip-range 198.51.100.0/24 \
    --tls-cert-file /root/node.crt --tls-private-key-file /root/node.key \
    --token-auth-file /root/tokens --service-account-issuer guest \
    --service-account-key-file /root/node.pub --service-account-signing-key-file /root/node.key \
    --disable-admission-plugins ServiceAccount,TaintNodesByCondition \
    --kubelet-preferred-address-types InternalIP"""
CONTROL_PLANE = f"--kubeconfig {KUBECONFIG} --leader-elect=false --secure-port 0"


def start_cluster(image: str, archive: str) -> None:
    """Start the cluster with one image, which also serves as the sandbox of each pod."""
    run(KEYS)
    for name, text in {
        "/etc/containerd/config.toml": CONTAINERD.format(image=image),
        "/root/cni/pods.conflist": json.dumps(POD_NETWORK),
        "/root/kubelet.json": json.dumps(KUBELET),
        "/root/tokens": f"{BEARER},admin,1,system:masters\n",
        KUBECONFIG: json.dumps(CLIENT),
    }.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    start("etcd", "etcd --data-dir /root/etcd")
    run(f"systemctl restart containerd; ctr --namespace k8s.io images import {archive}")
    # It exits if its own startup is too slow.
    start("kube-apiserver", f"--property Restart=on-failure {API_SERVER}")
    eventually(_is_ready)
    start("kube-scheduler", f"kube-scheduler {CONTROL_PLANE}")
    binder = "--controllers persistentvolume-binder-controller"
    start("kube-controller-manager", f"kube-controller-manager {CONTROL_PLANE} {binder}")
    node = f"--kubeconfig {KUBECONFIG} --node-ip {NODE_ADDRESS}"
    start("kubelet", f"kubelet --config /root/kubelet.json {node}")
    eventually(lambda: json.loads(_get("/api/v1/nodes"))["items"])


def container(pod: str) -> dict[str, Any]:
    """Return the status of a pod's only container, which is empty until a node has the pod."""
    status = json.loads(_get(f"/api/v1/namespaces/default/pods/{pod}"))["status"]
    return dict(status.get("containerStatuses", [{}])[0])


def state(pod: str) -> str:
    """Return `running`, or the reason why a pod's container is not running."""
    states = container(pod).get("state", {}).items()
    return next((details.get("reason", name) for name, details in states), "")


def events(pod: str) -> str:
    """Return the reasons and messages of a pod's events."""
    found = json.loads(_get(f"/api/v1/events?fieldSelector=involvedObject.name={pod}"))["items"]
    return "\n".join(f"{event['reason']}: {event['message']}" for event in found)


def _is_ready() -> bool:
    try:
        return _get("/readyz") == b"ok"
    except OSError:
        return False


@cache
def _tls() -> ssl.SSLContext:
    return ssl.create_default_context(cafile="/root/node.crt")


def _get(path: str) -> bytes:
    """Query the API directly, because each start of kubectl takes seconds in the guest."""
    request = urllib.request.Request(API + path, headers={"Authorization": f"Bearer {BEARER}"})
    with urllib.request.urlopen(request, context=_tls(), timeout=120) as reply:
        return bytes(reply.read())
