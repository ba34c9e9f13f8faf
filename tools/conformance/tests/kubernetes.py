"""A Kubernetes control plane without nodes, on a cluster of Loggos or of etcd."""

import http.client
import json
import ssl
import threading

from processes import PORTS, Processes, run
from servers import wait_for

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


class Kubernetes(Processes):
    def __init__(self, store, *flags):
        super().__init__()
        self.store, self.flags, self.port, self.local = store, flags, next(PORTS), threading.local()

    def launch(self):
        key, tokens = self.folder / "accounts.key", self.folder / "tokens.csv"
        run("openssl", "genrsa", "-out", key, 2048)
        tokens.write_text("secret,admin,1,system:masters\n")
        tls = [f"--etcd-{flag}file={file}" for flag, file in zip(["ca", "key", "cert"], self.store.tls_files)]
        self.spawn(
            "apiserver", "kube-apiserver", "--etcd-servers", ",".join(self.store.urls), *tls * self.store.secure,
            f"--cert-dir={self.folder}", f"--secure-port={self.port}", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--token-auth-file={tokens}",
            "--service-cluster-ip-range=10.0.0.0/24", "--service-account-issuer=test",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}", *self.flags)
        wait_for(lambda: self.send("GET", "/readyz") and self.get("/api/v1/namespaces/default"), 240)
        self.config = f"--kubeconfig={self.folder}/config"
        self.kubectl(f"config set-cluster test --server=https://127.0.0.1:{self.port}",
                     f"--certificate-authority={self.folder}/apiserver.crt")
        self.kubectl("config set-credentials admin --token=secret")
        self.kubectl("config set-context test --cluster=test --user=admin")
        self.kubectl("config use-context test")

    def kubectl(self, line, *args):
        return run("kubectl", self.config, *line.split(), *args).stdout

    def start_controllers(self):
        return self.spawn("controllers", "kube-controller-manager", self.config, "--secure-port=0")

    def connect(self):
        context = ssl.create_default_context(cafile=self.folder / "apiserver.crt")
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=120)

    def send(self, method, path, body=None):
        """Each thread keeps its connection, unless that fails."""
        connection = vars(self.local).pop("connection", None) or self.connect()
        headers = {"authorization": "Bearer secret", "content-type": "application/json"}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        text, self.local.connection = response.read(), connection
        if response.status >= 300:
            raise OSError(f"{response.status}: {text[:2000]}")
        return text

    def get(self, path):
        return json.loads(self.send("GET", path))

    def create(self, name, size=100, path=CONFIG_MAPS):
        return json.loads(self.send("POST", path, {"metadata": {"name": name}, "data": {"a": "x" * size}}))
