"""Clusters of Loggos and of etcd behind one interface, and a gRPC client for both."""

import queue
import urllib.error
import urllib.request

import grpc
import processes
from etcd.api.etcdserverpb import rpc_pb2 as pb
from etcd.api.etcdserverpb import rpc_pb2_grpc as stubs
from processes import PROGRAM, Processes, address, run

ALL = {"key": b"\0", "range_end": b"\0"}


def wait_for(look, seconds=120):
    return processes.wait_for(look, seconds, (OSError, grpc.RpcError))


def outcome(call, request, **how):
    """The response, or the code and the text of the error."""
    try:
        return call(request, **{"timeout": 120, **how})
    except grpc.RpcError as error:
        return error.code().name, error.details()


def get(endpoint, path):
    try:
        with urllib.request.urlopen(f"http://{endpoint}{path}", timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


class Watches:
    """One watch stream. It is read only on demand."""

    def __init__(self, channel, **how):
        self.requests = queue.SimpleQueue()
        self.responses = stubs.WatchStub(channel).Watch(iter(self.requests.get, None), timeout=240, **how)

    def send(self, **request):
        self.requests.put(pb.WatchRequest(**request))

    def create(self, **request):
        self.send(create_request=request)
        return self.next()

    def next(self):
        return next(self.responses)

    def events(self, count):
        events = []
        while len(events) < count:
            response = self.next()
            assert not response.canceled, response
            events += response.events
        return events


class Client(stubs.KVStub, stubs.LeaseStub, stubs.ClusterStub, stubs.MaintenanceStub):
    def __init__(self, channel):
        self.channel = channel
        for stub in Client.__bases__:
            stub.__init__(self, channel)

    def put(self, key, value=b"", **fields):
        return self.Put(pb.PutRequest(key=key, value=value, **fields), timeout=60).header.revision

    def range(self, **fields):
        return self.Range(pb.RangeRequest(**fields), timeout=60)

    def put_many(self, keys, **fields):
        for at in range(0, len(keys), 128):
            puts = [{"request_put": {"key": key, **fields}} for key in keys[at : at + 128]]
            self.Txn(pb.TxnRequest(success=puts), timeout=60)

    def watches(self, **how):
        return Watches(self.channel, **how)


class Cluster(Processes):
    """With `secure`, clients need the certificate `client-kube` from the folder."""

    def __init__(self, size=1, secure=False):
        super().__init__()
        self.peers, self.endpoints = ([address() for _ in range(size)] for _ in range(2))
        self.secure, self.processes = secure, {}
        self.urls = [f"{'https' if secure else 'http'}://{at}" for at in self.endpoints]

    def launch(self):
        nodes = range(len(self.peers))
        self.tls_files = [self.folder / name for name in ("ca.pem", "client-kube.key", "client-kube.pem")]
        kinds = ["ca --cluster test", "client kube", *(f"node {n + 1} --host 127.0.0.1" for n in nodes)]
        for kind in kinds if self.secure else []:
            run(PROGRAM, "cert", *kind.split(), "--dir", self.folder)
        for node in nodes:
            self.start(node)
        self.found()
        for node in nodes:
            wait_for(lambda node=node: self.client(node).range(key=b"ready"))

    def found(self):
        pass

    def start(self, node):
        self.processes[node] = self.spawn(node, *self.command(node, self.folder / f"node-{node + 1}"))

    def kill(self, node):
        self.processes[node].kill()
        self.processes[node].wait()

    def client(self, node=0, options=()):
        options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1), *options]
        if self.secure:
            credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in self.tls_files))
            return Client(self.enter_context(grpc.secure_channel(self.endpoints[node], credentials, options)))
        return Client(self.enter_context(grpc.insecure_channel(self.endpoints[node], options)))

    def leader(self):
        """The one node that claims to lead. All nodes must be running."""
        def claims():
            statuses = [self.client(node).Status(pb.StatusRequest(), timeout=30) for node in self.processes]
            return [node for node, of in enumerate(statuses) if of.leader == of.header.member_id]

        [leader] = wait_for(claims)
        return leader


class Etcd(Cluster):
    def command(self, node, stem):
        peer, url = f"http://{self.peers[node]}", self.urls[node]
        members = ",".join(f"{index}=http://{at}" for index, at in enumerate(self.peers))
        tls = ["--client-cert-auth", f"--trusted-ca-file={self.tls_files[0]}",
               f"--cert-file={stem}.pem", f"--key-file={stem}.key"]
        return ["etcd", f"--name={node}", f"--data-dir={stem}", f"--initial-cluster={members}",
                f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", "--log-level=error",
                f"--listen-client-urls={url}", f"--advertise-client-urls={url}", *tls * self.secure]


class Loggos(Cluster):
    def command(self, node, stem):
        if not stem.exists():
            members = ",".join(f"{index + 1}={at}" for index, at in enumerate(self.peers))
            run(PROGRAM, "format", f"--data={stem}", "--cluster=test", f"--node={node + 1}", f"--members={members}")
        self.token = self.folder / "root.token"
        if not self.token.exists():
            self.token.touch(0o600)
            self.token.write_text(run(PROGRAM, "token", "generate").stdout)
        tls = [f"--tls-ca={self.tls_files[0]}", f"--tls-cert={stem}.pem", f"--tls-key={stem}.key",
               f"--root-token-file={self.token}"]
        return [PROGRAM, "serve", f"--data={stem}", "--preallocate-bytes=0", f"--etcd={self.endpoints[node]}",
                *tls * self.secure]

    def found(self):
        self.run("init")
        if self.secure:
            self.run("token", "create", "kube", "--certificate-subject=kube", "--allow=append,read,trim", "--log=kv/*")

    def run(self, *args, **how):
        tls = [f"--tls-ca={self.tls_files[0]}", f"--token-file={self.token}"]
        return run(PROGRAM, *args, "--target", ",".join(self.peers), "--timeout=60", *tls * self.secure, **how)
