"""Three nodes and a MinIO."""

import json
import os
import re
import subprocess

from processes import PROGRAM, Processes, address, run, wait_for

NODES = (1, 2, 3)
USER, PASSWORD = "tier", "tier-secret"
CURL = ("curl", "--silent", "--fail", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{USER}:{PASSWORD}",
        "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD")


class TieredCluster(Processes):
    def launch(self):
        self.store, self.addresses, self.nodes = address(), {node: address() for node in NODES}, {}
        self.target = "--target=" + ",".join(self.addresses.values())
        (self.folder / "store/bucket").mkdir(parents=True)
        self.start_store()
        members = ",".join(f"{node}={at}" for node, at in self.addresses.items())
        for node in NODES:
            run(PROGRAM, "format", "--data", self.folder / str(node), "--cluster=tiered", "--node", node,
                "--members", members)
            self.start(node)
        self.run("init")

    def start_store(self, password=PASSWORD):
        settings = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": password, "MINIO_UPDATE": "off",
                    "MINIO_BROWSER": "off"}
        self.minio = self.spawn("minio", "minio", "server", "--address", self.store, self.folder / "store",
                                env=os.environ | settings)
        wait_for(lambda: run("curl", "--fail", f"http://{self.store}/minio/health/cluster"), errors=AssertionError)

    def stop_store(self):
        self.minio.kill()
        self.minio.wait()

    def start(self, node):
        # Should a bug lose the credentials, the client must not turn to a cloud's metadata address.
        settings = {"AWS_ENDPOINT": f"http://{self.store}", "AWS_METADATA_ENDPOINT": f"http://{self.store}",
                    "AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": PASSWORD}
        self.nodes[node] = self.spawn(str(node), PROGRAM, "serve", "--data", self.folder / str(node),
                                      "--preallocate-bytes=256M", env=os.environ | settings)

    def restart(self, *nodes):
        for node in nodes:
            self.nodes[node].kill()
            self.nodes[node].wait()
            self.start(node)
        wait_for(lambda: self.run("status", "--check"), errors=AssertionError)

    def run(self, *words, **how):
        return run(PROGRAM, *words, self.target, **how)

    def json(self, *words):
        return json.loads(self.run(*words, "--json").stdout)

    def load(self, seconds, *flags):
        """Starts the load generator, whose standard output is its report."""
        words = [PROGRAM, "bench", self.target, "--json", f"--duration={seconds}", *flags]
        process = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self.callback(process.kill)
        return process

    def set_tier(self, *flags):
        self.run("cluster", "set", "--tier=s3://bucket/tier", "--tier-flush-interval=2s", "--tier-grace-period=5s",
                 *flags)

    def leader(self):
        """What the leader reports about the tier."""
        def look():
            return [replica for replica in self.json("tier", "status")["replicas"] if replica["progress"]]
        return wait_for(look, errors=AssertionError)[0]

    def wait_until_all_tiered(self):
        wait_for(lambda: self.json("tier", "status", "--log=default")["local_bytes"] == 0)

    def objects(self):
        """The URLs of up to 1,000 objects, the oldest first."""
        listing = run(*CURL, f"http://{self.store}/bucket").stdout
        return [f"http://{self.store}/bucket/{key}" for key in re.findall("<Key>(tier/group-.*?)</Key>", listing)]

    def disk_bytes_max(self):
        sizes = [run("du", "-sB1", self.folder / str(node), check=False).stdout for node in NODES]
        return max(int(size.split()[0]) for size in sizes)
