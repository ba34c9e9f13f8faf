"""Runs those tests of librdkafka's suite that need a broker, except as librdkafka.toml says."""

import argparse
import os
import re
import subprocess
import sys
import time
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

from brokers import HERE, LOGS, TOOLS, Cluster, properties
from processes import address, run

SOURCE = TOOLS / "librdkafka"
RULES = {number: rule for numbers, rule in tomllib.loads((HERE / "librdkafka.toml").read_text()).items()
         for number in numbers.split()}


class Job(NamedTuple):
    """One process of the suite, since a test that times out ends its process."""

    number: str
    scenario: str
    subtest: str
    tests: list
    rule: dict

    @property
    def is_alone(self):
        return "alone" in self.rule and self.rule["alone"] in self.subtest

    @property
    def setup(self):
        needs_acls = self.subtest.rstrip(":") in self.rule.get("with_acls", [])
        return self.scenario, self.rule.get("secure", needs_acls), self.rule.get("zones", False)


def broker_tests():
    """The names of the tests, by number and scenario."""
    table = (SOURCE / "tests/test.c").read_text().split("struct test tests[] = {")[1].split("{NULL}")[0]
    tests = {}
    for entry in table.split("_TEST(")[1:]:
        name = entry.split(",")[0].strip()
        if not re.search("TEST_F_LOCAL|TEST_F_MANUAL", entry) and not name.endswith("_mock"):
            tests.setdefault((name[:4], "noautocreate" if "noautocreate" in entry else "default"), []).append(name)
    return tests


def subtest_functions(test):
    """The functions that begin a subtest, and that this test calls directly or indirectly."""
    [source] = SOURCE.glob(f"tests/{test[:4]}-*.c*")
    bodies = dict(re.findall(r"(?ms)^(?:\w[\w *]* \*?)?(\w+)\([^;{]*\{$(.*?)^\}", source.read_text()))
    called = [f"main_{test}"]
    for caller in called:
        called += [name for name in bodies if name not in called and re.search(rf"\b{name}\(", bodies[caller])]
    return [name for name in called if re.search(r"SUB_TEST(0|_QUICK)?\(", bodies[name])]


def plan(numbers, protocol):
    """Returns the jobs, and the reason for each test or function that is left out."""
    jobs, omitted = [], {}
    for (number, scenario), tests in broker_tests().items():
        if numbers and number not in numbers:
            continue
        rule, subtests = RULES.get(number, {}), [""]
        rule = rule | rule.get(protocol, {})
        exceptions = rule.get("except", {}) | rule.get("also_except", {})
        omitted |= {f"{tests[0]} {function}": reason for function, reason in exceptions.items()}
        if "omit" in rule:
            omitted |= dict.fromkeys(tests, rule["omit"])
            continue
        if exceptions:
            subtests = [f"{name}:" for test in tests for name in subtest_functions(test) if name not in exceptions]
        jobs += [Job(number, scenario, subtest, tests, rule) for subtest in subtests + rule.get("also", [])]
    return jobs, omitted


def certificate_variables(cluster):
    """Converts the client's certificate to each format that the suite tries."""
    variables = {"SSL_password": "password", "SSL_client_auth": "requested", "SSL_all_cas_pem": cluster.ca,
                 "SSL_pub_pem": cluster.folder / "client-app.pem", "SSL_priv_pem": cluster.folder / "client-app.key"}
    for name, command in {
        "SSL_pkcs": "pkcs12 -export -in client-app.pem -inkey client-app.key -certfile ca.pem -passout pass:password",
        "SSL_pub_der": "x509 -in client-app.pem -outform der",
        "SSL_priv_der": "pkey -in client-app.key -outform der",
        "SSL_ca_der": "x509 -in ca.pem -outform der",
    }.items():
        run("openssl", *command.split(), "-out", name, cwd=cluster.folder)
        variables[name] = cluster.folder / name
    return variables


def environment(cluster, patience, protocol):
    config = cluster.config | {"test.timeout.multiplier": patience, "log_level": 6}
    variables = {}
    if cluster.secure:
        for user in ("test1", "test2"):
            cluster.run("token", "create", user)
        # Test 0097 gets a wrong error code from librdkafka if the server has answered before its first
        # SSL_connect returns, which happens on loopback.
        config["bootstrap.servers"] = proxy = address()
        cluster.spawn("proxy", sys.executable, HERE / "slow_proxy.py", proxy, cluster.kafka[1])
        cluster.producer({"bootstrap.servers": proxy}).list_topics(timeout=60)
        variables = certificate_variables(cluster)
        config |= {"ssl.certificate.location": variables["SSL_pub_pem"], "ssl.key.password": "password",
                   "ssl.key.location": variables["SSL_priv_pem"]}
    return {**os.environ, **variables, "RDKAFKA_TEST_CONF": properties(cluster.folder / "test.conf", config),
            "TEST_CONSUMER_GROUP_PROTOCOL": protocol,
            "KAFKA_JARS": TOOLS / "jars",
            "BROKERS": cluster.bootstrap, "KAFKA_PATH": HERE, "LD_LIBRARY_PATH": f"{SOURCE}/src:{SOURCE}/src-cpp"}


def verdict(job, code, output):
    """The runner also exits with 0 if it has skipped everything."""
    if code != 0:
        return "failed"
    has_passed = all(f"Test {test} PASSED" in output for test in job.tests)
    has_run = not job.subtest or re.search(rf"{re.escape(job.subtest)}.*: PASS", output)
    return "passed" if has_passed and has_run and ": SKIP: " not in output else "skipped"


def run_job(job, variables):
    name, began = f"{job.tests[0]} {job.subtest}".strip(": "), time.monotonic()
    log = LOGS / (re.sub(r"\W+", "-", name) + ".log")
    # The seed is in the names of topics. By default it is the time, which jobs may share.
    variables = variables | {"TESTS": job.number, "SUBTESTS": job.subtest, "TEST_SEED": str(hash(name) % 2**31),
                             "TEST_KAFKA_VERSION": "4.0.0"}
    command = ["timeout", "-sKILL", "1200", "./test-runner", "-L", "-p1", "-s", job.scenario]
    with log.open("w") as output:
        done = subprocess.run(command, cwd=SOURCE / "tests", env=variables, stdout=output, stderr=output, check=False)
    result = verdict(job, done.returncode, log.read_text(errors="replace"))
    print(f"{result:8}{name} ({time.monotonic() - began:.0f} s){'' if result == 'passed' else f': see {log}'}\n", end="")
    return result


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("numbers", nargs="*", help="only these tests, such as 0081")
    parser.add_argument("--subtest", default="", help="only those parts of split tests that contain this text")
    parser.add_argument("--jobs", type=int, default=10, help="tests that run at once (default: 10)")
    parser.add_argument("--protocol", choices=["classic", "consumer"], default="classic",
                        help="the protocol of consumer groups (default: classic)")
    args = parser.parse_args()
    jobs, omitted = plan(args.numbers, args.protocol)
    jobs = [job for job in jobs if args.subtest in job.subtest]
    LOGS.mkdir(exist_ok=True)
    with ExitStack() as stack:
        setups = {}
        for scenario, secure, has_zones in {job.setup for job in jobs}:
            flags = ["--kafka-no-auto-create"] * (scenario == "noautocreate")
            cluster = stack.enter_context(Cluster("--kafka-partitions=4", *flags, secure=secure, has_zones=has_zones))
            stack.callback(cluster.assert_running)
            # The suite stretches its timeouts by this factor when it runs tests in parallel itself.
            setups[scenario, secure, has_zones] = environment(cluster, 1 + args.jobs / 3, args.protocol)
        results = Counter()
        for is_alone, width in [(False, args.jobs), (True, 1)]:
            with ThreadPoolExecutor(width) as pool:
                # The longest tests have high numbers.
                due = [job for job in reversed(jobs) if job.is_alone == is_alone]
                results.update(pool.map(lambda job: run_job(job, setups[job.setup]), due))
    for name, reason in omitted.items():
        print(f"omitted {name}: {reason}")
    print(f"{results['passed']} passed, {results['failed']} failed, {results['skipped'] + len(omitted)} skipped")
    sys.exit(set(results) != {"passed"})


if __name__ == "__main__":
    main()
