"""`loggos bench --hosts` over real ssh. Every link is capped, so that the limiting resource is known."""

import json
import os
import signal
import subprocess
import time
import unittest
from pathlib import Path

WORK = Path.cwd()
DATA = WORK / "it's $(touch injected) \"data\""
LINK_BYTES_PER_S = 2_500_000
CAP = f"root tbf rate {LINK_BYTES_PER_S}bps burst 32k latency 100ms"


def sh(script):
    return subprocess.run(script, shell=True, check=True, stdout=subprocess.PIPE, text=True).stdout


def wait_for(is_done, seconds=120):
    deadline = time.monotonic() + seconds
    while not is_done():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def setUpModule():
    DATA.mkdir()
    (DATA / "mine").write_text("")
    (WORK / ".bashrc").write_text("printf 'Welcome!'")
    (WORK / "sshd_config").write_text(f"HostKey {WORK}/key\nAuthorizedKeysFile {WORK}/key.pub\nPidFile none\n"
                                      f"StrictModes no\nUsePAM no\nSetEnv HOME={WORK}\n")
    config = f"IdentityFile {WORK}/key\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
    sh("mkdir /run/sshd && ssh-keygen -q -t ed25519 -N '' -f key && ip link add switch up type bridge && "
       "ip addr add 10.9.0.254/24 dev switch")
    for number, host in enumerate("abcdefg", 1):
        sh(f"set -e; ip netns add {host}; ip link add to-{host} up master switch type veth peer eth0 netns {host};"
           f"ip -n {host} addr add 10.9.0.{number}/24 dev eth0; ip -n {host} link set eth0 up;"
           f"ip -n {host} link set lo up; ip netns exec {host} /usr/sbin/sshd -f {WORK}/sshd_config;"
           f"tc -n {host} qdisc add dev eth0 {CAP}; tc qdisc add dev to-{host} {CAP}")
        config += f"Host {host}\n  HostName 10.9.0.{number}\n"
    (WORK / "ssh_config").write_text(config + "Host closed\n  HostName 10.9.0.1\n  Port 1\n")


def processes(host):
    """The ids and command lines of the benchmark's processes on a host."""
    found = {}
    for process in sh(f"ip netns pids {host}").split():
        try:
            words = Path(f"/proc/{process}/cmdline").read_text().split("\0")
        except OSError:
            continue
        if words[0].endswith("loggos"):
            found[int(process)] = words
    return found


def is_clean():
    return os.listdir(DATA) == ["mine"] and not os.listdir("/var/tmp") and not any(map(processes, "abcdefg"))


class Hosts(unittest.TestCase):
    def start(self, flags):
        self.page = WORK / f"{self.id()}.html"
        bench = subprocess.Popen(["./loggos", "bench", "--ssh-config=ssh_config", "--data", DATA, "--report", self.page,
                                  "--preallocate-bytes=0", "--warmup=0.3", *flags.split()],
                                 stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.addCleanup(bench.kill)
        return bench

    def finish(self, bench, code):
        said = bench.communicate(timeout=600)[0]
        print(said)
        self.assertEqual(bench.returncode, code)
        return said

    def runs(self):
        return list(map(json.loads, self.page.with_suffix(".jsonl").read_text().splitlines()))

    def await_load(self):
        wait_for(lambda: any("--logs=1" in words for words in processes("f").values()))

    def test_sizes_are_compared_and_the_full_link_is_named(self):
        self.finish(self.start("--hosts a,b,c,d,e --sizes 1,3,5 --load-hosts f,g --duration 1.5 --ramp-p99-ms 100"), 0)
        self.assertTrue(is_clean())
        self.assertEqual(list(WORK.glob("**/injected")), [])
        closed = {run["cluster"]["nodes"]: run for run in self.runs() if not run["pace"]}
        self.assertEqual(list(closed), [1, 3, 5])
        for run in closed[3], closed[5]:
            self.assertIn("the link of a", run["limited_by"])
            self.assertEqual(len(run["agents"]), 2)
            self.assertLess(run["appends"]["bytes_per_s"], LINK_BYTES_PER_S)
        self.assertEqual(self.page.read_text().count("within a p99 of 100.0 ms"), 3)

    def test_two_load_hosts_go_on_to_higher_rates_after_a_search_that_ends_early(self):
        self.finish(self.start("--hosts a --sizes 1 --load-hosts f,g --duration 1 --ramp-p99-ms 0.01"), 0)
        closed, *_, last = self.runs()
        self.assertAlmostEqual(last["workload"]["rate_per_s"], 0.9 * closed["appends"]["records_per_s"], delta=1)
        self.assertEqual(len(last["agents"]), 2)

    def test_a_lost_host_costs_its_own_runs_and_those_are_resumed(self):
        flags = "--hosts closed,a,b --sizes 1,2 --load-hosts f --rate 1k --duration 2 --repeat 2"
        bench = self.start(flags)
        wait_for(lambda: any("serve" in words for words in processes("b").values()))
        sh("ip link set to-b down")
        self.addCleanup(sh, "ip link set to-b up")
        said = self.finish(bench, 3)
        self.assertRegex(said, "(?s)closed: .*refused.*b: no answer.*2 of 4 steps")
        self.assertRegex(self.page.read_text(), "(?s)incomplete: 2 of 4 steps.*b: no answer.*without closed")
        wait_for(is_clean, 30)
        sh("ip link set to-b up")
        kept = self.runs()
        self.assertIn("add --resume", self.finish(self.start(flags), 2))
        self.finish(self.start(flags + " --resume"), 0)
        self.assertEqual(self.runs()[:2], kept)
        self.assertEqual([run["cluster"]["nodes"] for run in self.runs()], [1, 1, 2, 2])

    def test_nothing_is_left_after_a_signal(self):
        for sent, code, seconds in (signal.SIGINT, 3, 0), (signal.SIGKILL, -9, 10):
            bench = self.start("--hosts a --load-hosts f --duration 100")
            self.await_load()
            bench.send_signal(sent)
            self.finish(bench, code)
            wait_for(is_clean, seconds)

    def test_the_load_ends_with_a_supervisor_that_is_killed(self):
        bench = self.start("--hosts a --load-hosts f --duration 100")
        self.await_load()
        [supervisor] = [process for process, words in processes("f").items() if "host" in words]
        os.kill(supervisor, signal.SIGKILL)
        self.finish(bench, 3)
        wait_for(is_clean, 10)

    def test_an_unreachable_host_is_replaced_and_other_hosts_are_not_resumed(self):
        sh("ip -n c addr add 10.8.0.3/32 dev lo")
        flags = "--sizes 1 --load-hosts f --rate 500 --duration 1"
        self.assertRegex(self.finish(self.start(f"--hosts c=10.8.0.3,b {flags}"), 0), "c: .* cannot reach it")
        self.finish(self.start(f"--hosts a {flags} --resume"), 0)
        self.assertEqual([run["cluster"]["target"] for run in self.runs()], [["10.9.0.2:7410"], ["10.9.0.1:7410"]])

    def test_a_cluster_that_takes_the_port_after_the_check_is_left_alone(self):
        target = "--target 10.9.0.1:7410"
        sh("./loggos format --data other --cluster other --node 1 --members 1=10.9.0.1:7410")
        bench = self.start("--hosts a --load-hosts f --rate 500 --duration 1")
        next(line for line in bench.stdout if line.startswith("step 1"))
        bench.send_signal(signal.SIGSTOP)
        serve = ["ip", "netns", "exec", "a", "./loggos", "serve", "--insecure", "--data=other", "--preallocate-bytes=0"]
        with subprocess.Popen(serve) as other:
            try:
                sh(f"./loggos init {target}")
                before = sh(f"./loggos log list --json {target}")
                bench.send_signal(signal.SIGCONT)
                self.assertIn("finds another server", self.finish(bench, 3))
                self.assertEqual(sh(f"./loggos log list --json {target}"), before)
            finally:
                other.kill()

    def test_an_address_that_means_another_server_on_the_load_host_is_refused(self):
        command = ["ip", "netns", "exec", "f", "./loggos", "bench", "null", "--listen", "127.0.0.1:7410"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as other:
            try:
                other.stdout.readline()
                self.assertIn("f finds another server", self.finish(self.start("--hosts a=127.0.0.1 --load-hosts f"), 3))
            finally:
                other.kill()

    def test_a_port_in_use_is_reported_and_left_alone(self):
        command = ["ip", "netns", "exec", "a", "./loggos", "bench", "null", "--listen", ":7410", "--insecure"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as other:
            try:
                other.stdout.readline()
                self.assertIn("a: cannot listen on 10.9.0.1:7410", self.finish(self.start("--hosts a"), 3))
                self.assertIsNone(other.poll())
            finally:
                other.kill()
        self.assertTrue(is_clean())


if __name__ == "__main__":
    unittest.main()
