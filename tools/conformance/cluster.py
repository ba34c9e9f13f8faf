"""Three nodes on this host, and HTTP for them: what the checks of other people's clients run on."""
import json, os, shutil, socket, subprocess as sp, sys, tempfile, threading, time, urllib.request
from contextlib import ExitStack, contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
WORK = ROOT / "target" / "conformance"
NODES = (1, 2, 3)


def run(*command, **how):
    sp.run(command, check=True, **{"cwd": WORK, **how})


def crate(name, version):
    """A copy of a crate's source, in which its tests can be built."""
    copy = WORK / f"{name}-{version}"
    if not copy.exists():
        run("cargo", "info", f"{name}@{version}", stdout=sp.DEVNULL)
        home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
        shutil.copytree(next(home.glob(f"registry/src/*/{copy.name}")), copy)
        with open(copy / "Cargo.toml", "a") as manifest:
            manifest.write("\n[workspace]\n")
    return copy


def python_with(*packages):
    """A Python that has these packages."""
    run(sys.executable, "-m", "venv", "python")
    run("python/bin/pip", "install", "-q", "--disable-pip-version-check", *packages)
    return WORK / "python/bin/python"


def free_addresses(count):
    with ExitStack() as held:
        ports = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{port.getsockname()[1]}" for port in ports]


def wait_until_ready(http):
    deadline = time.monotonic() + 60
    while True:
        try:
            return urllib.request.urlopen(f"http://{http}/readyz", timeout=10).close()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


class Cluster:
    """`http[0]` is a gateway of its own, and `http[n]` that of node n. So are `etcd` and `processes`."""

    def __init__(self, loggos, data, has_tokens, etcd):
        self.loggos, self.data, self.processes = loggos, data, {}
        *addresses, site, self.kafka = free_addresses(13)
        self.origin = f"http://{site}"
        self.native, self.http, self.etcd = addresses[:3], addresses[3:7], addresses[7:]
        self.etcd[0], self.has_tokens = etcd or self.etcd[0], has_tokens
        self.targets = ",".join(self.native)
        self.token = sp.check_output([loggos, "token", "generate"], text=True).strip()
        self.token_file = data / "root.token"
        self.token_file.touch(0o600)
        self.token_file.write_text(self.token)

    def run(self, *args):
        token = {"LOGGOS_TOKEN": self.token} if self.has_tokens else {}
        return sp.check_output([self.loggos, *map(str, args)], text=True, env={**os.environ, **token})

    def start(self, node):
        args = ["gateway", "--target", self.targets] if node == 0 else [
            "serve", "--data", self.data / str(node), "--preallocate-bytes", "0"]
        args += ["--http-allow-origin", self.origin]
        if node == 0:
            args += ["--kafka", self.kafka]
        if self.has_tokens:
            args += ["--root-token-file" if node else "--token-file", self.token_file]
        with open(WORK / f"{node}.log", "a") as log:
            command = [self.loggos, *args, "--http", self.http[node], "--etcd", self.etcd[node]]
            self.processes[node] = sp.Popen(command, stderr=log)

    def kill(self, node):
        process = self.processes.pop(node)
        assert process.poll() is None, f"process {node} has ended: see {WORK}/{node}.log"
        process.kill()
        process.wait()

    def environment(self, node):
        """What points S2's SDKs at that gateway."""
        url = f"http://{self.http[node]}"
        return dict(os.environ, S2_ACCOUNT_ENDPOINT=url, S2_BASIN_ENDPOINT=url,
                    S2_ACCESS_TOKEN=self.issued)

    def request(self, path, body=None):
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json"}
        request = urllib.request.Request(f"http://{self.http[0]}{path}", body, headers)
        return urllib.request.urlopen(request, timeout=60).read().decode()

    def set_tier(self):
        """Sets an empty tier, and returns the first metrics that include the leader's report."""
        (self.data / "tier").mkdir()
        self.run("cluster", "set", "--target", self.targets, "--tier", f"file://{self.data}/tier")
        for _ in range(600):
            if "loggos_tier_local_bytes" in (metrics := self.request("/metrics")):
                return metrics
            time.sleep(0.1)
        sys.exit("the gateway does not report the tier")

    def issue_token(self):
        """The SDKs get one that S2's API has issued, with every permission."""
        scope = {kind: {"prefix": ""} for kind in ("basins", "streams", "access_tokens")}
        scope["op_groups"] = {group: {"read": True, "write": True}
                              for group in ("account", "basin", "stream")}
        body = json.dumps({"id": "conformance", "scope": scope}).encode()
        self.issued = json.loads(self.request("/v1/access-tokens", body))["access_token"]

    @contextmanager
    def leader_killed_every(self, seconds):
        done, killed = threading.Event(), []

        def strike():
            while not done.wait(seconds):
                status = json.loads(self.run("status", "--target", self.targets, "--json"))
                if leader := status["leader"]:
                    self.kill(leader)
                    self.start(leader)
                    killed.append(leader)

        thread = threading.Thread(target=strike)
        thread.start()
        try:
            yield killed
            assert thread.is_alive(), "the leader could not be killed"
        finally:
            done.set()
            thread.join()


@contextmanager
def cluster(loggos, has_tokens=True, etcd=None, groups=1):
    """`etcd`: where the gateway of its own must serve etcd's clients."""
    WORK.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=WORK) as data:
        made = Cluster(loggos, Path(data), has_tokens, etcd)
        try:
            members = ",".join(f"{node}={at}" for node, at in zip(NODES, made.native))
            for node in NODES:
                made.run("format", "--data", made.data / str(node), "--cluster", "orders",
                         "--node", node, "--members", members, "--segment-bytes", 8 << 20,
                         "--groups", groups)
            [made.start(node) for node in (0, *NODES)]
            made.run("init", "--target", made.targets, "--timeout", 60)
            [wait_until_ready(http) for http in made.http]
            if has_tokens:
                made.issue_token()
            yield made
            [made.kill(node) for node in list(made.processes)]
        finally:
            [(process.kill(), process.wait()) for process in made.processes.values()]
