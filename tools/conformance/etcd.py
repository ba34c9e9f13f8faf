"""The checks of `run` for the clients of etcd."""
import glob, json, os, re, shutil, signal, subprocess as sp, tempfile, time, urllib.request
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import WORK, crate, free_addresses, python_with, run

ETCD_CLIENT, ETCD3GW, PATRONI = "0.21.1", "2.8.0", "4.1.5"


def wait_for(what, look, seconds=120):
    deadline = time.monotonic() + seconds
    while not (found := look()):
        assert time.monotonic() < deadline, f"in vain: {what}"
        time.sleep(0.1)
    return found


@contextmanager
def running(command, **how):
    """A process, which is ended with all of its group."""
    process = sp.Popen(command, text=True, start_new_session=True, **how)
    try:
        yield process
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def etcdctl(nodes):
    base = ["etcdctl", "--endpoints", ",".join(nodes.etcd[1:]), "--command-timeout", "30s",
            "--dial-timeout", "30s"]
    as_root = [*base, "--user", f"root:{nodes.token}"]

    def ctl(line, expected=".*", stdin=None, fails=False, command=as_root):
        done = sp.run([*command, *line.split()], input=stdin, capture_output=True, text=True, timeout=120)
        said = " ".join((done.stdout + done.stderr).split())
        assert bool(done.returncode) == fails and re.search(expected, said), f"{line}: {said}"
        return done.stdout

    def beside(line):
        return running([*as_root, *line.split()], stdout=sp.PIPE)

    def lines(process, count):
        return " ".join(process.stdout.readline().strip() for _ in range(count))

    def kv(line):
        return nodes.run("kv", *line.split(), "--target", nodes.targets)

    ctl("put a 1", "^OK$")
    ctl("put a 2 --prev-kv", "^OK a 1$")
    ctl("put b 0")
    ctl("get a --rev 2", "^a 1$")
    ctl("get a c --sort-by value", "^b 0 a 2$")
    ctl("get a --from-key --keys-only --limit 1 --order descend --consistency s", "^b$")
    ctl("get a --rev 99", "future revision", fails=True)
    ctl("txn", "^SUCCESS OK b 0$", 'value("a") = "2"\nmod("b") > "3"\n\nput c 3\nget b\n\ndel a\n\n')
    ctl("txn", "^FAILURE 1$", 'version("a") = "9"\n\nput c 4\n\ndel c\n\n')
    ctl("txn", "duplicate key", "\nput c 4\nput c 5\n\n\n", fails=True)
    ctl("put a 1", "user name is empty", fails=True, command=base)
    ctl("--user root:guessed get a", "authentication failed", fails=True, command=base)
    with beside("watch a --rev 3 --prev-kv") as watch:
        assert lines(watch, 5) == "PUT a 1 a 2"
        ctl("del a", "^1$")
        assert lines(watch, 5) == "DELETE a 2 a "
    ctl("compaction 5", "compacted revision 5")
    ctl("get b --rev 4", "has been compacted", fails=True)
    ctl("watch b --rev 4", "has been compacted", fails=True)

    lease = ctl("lease grant 60", r"granted with TTL\(60s\)").split()[1]
    ctl(f"put leased x --lease {lease}")
    ctl(f"lease timetolive {lease} --keys", r"attached keys\(\[leased\]\)")
    ctl(f"lease keep-alive {lease} --once", r"keepalived with TTL\(60\)")
    ctl("lease list", f"found 1 leases {lease}")
    file = WORK / "snapshot"
    ctl(f"snapshot save {file}", "Snapshot saved", command=[*base[:2], nodes.etcd[0], *as_root[3:]])
    assert (kv(f"import {file} --space copy"), kv("get b --space copy")) == ("2\n", "0\n")
    ctl(f"lease revoke {lease}", "revoked")
    ctl(f"lease timetolive {lease}", "already expired")
    ctl(f"put leased x --lease {lease}", "lease not found", fails=True)
    assert ctl("get leased") == ""

    for line, printed in ("lock job", 1), ("elect chief me", 2):
        with beside(line) as holder:
            name, first = line.split()[1], lines(holder, printed)
            with beside(line) as waiter:
                wait_for("both queue", lambda: len(kv(f"get {name}/ --prefix").splitlines()) == 2)
                holder.send_signal(signal.SIGINT)
                second = lines(waiter, printed)
                assert second.startswith(f"{name}/") and second != first, (first, second)

    ctl("member list", "1, started, node-1, .* 3, started, node-3")
    ctl("endpoint health", "is healthy")
    ctl("endpoint status", r"3\.5\.")
    ctl("endpoint hashkv", r", (\d+) .*, \1 .*, \1$")
    ctl("defrag", "Finished defragmenting")
    kv("space --quota-bytes 100")
    ctl("put full x", "database space exceeded", fails=True)
    ctl("alarm list", "alarm:NOSPACE")
    ctl("alarm disarm", "alarm:NOSPACE")
    ctl("alarm list", "^$")


def etcd_rust(nodes):
    """Loggos has tokens in place of users and roles."""
    command = ["cargo", "test", "--locked", "--config=profile.dev.debug=false", "--no-fail-fast",
               "--manifest-path", crate("etcd-client", ETCD_CLIENT) / "Cargo.toml",
               "--test=client", "--test=namespace", "--quiet"]
    # One test wants a history that was compacted before.
    nodes.run("kv", "compact", "--target", nodes.targets)
    run(*command, "--", "--skip=test_auth", "--skip=test_role", "--skip=test_user")


def etcd3gw(nodes):
    url = f"http://{nodes.etcd[0]}"
    variables = {"TOOZ_TEST_HTTP_URL": url, "TOOZ_TEST_ETCD_PORT": url.rsplit(":")[-1]}
    run(python_with(f"etcd3gw=={ETCD3GW}", "oslotest"), "-m", "unittest", "--buffer",
        "etcd3gw.tests.test_etcd3gw",
        env={**os.environ, **variables}, timeout=600)


def patroni(nodes):
    """Three servers of PostgreSQL. The primary is killed three times, the leader of Loggos every 5 s."""
    programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
    with ExitStack() as stack:
        # PostgreSQL does not run as root, and its user may not see this repository.
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        run(python_with("pip"), "-m", "pip", "--python", "/usr/bin/python3", "install", "-q", "--target",
            home / "packages", f"patroni[etcd3,psycopg2-binary]=={PATRONI}")
        shutil.chown(home, "postgres")
        addresses, servers = free_addresses(6), {}

        def start(index):
            rest, sql = addresses[index], addresses[3 + index]
            users = {kind: {"username": name} for kind, name in (("superuser", "postgres"), ("replication", "copier"))}
            settings = {
                "scope": "shop", "name": f"pg{index}", "restapi": {"listen": rest, "connect_address": rest},
                "etcd3": {"hosts": nodes.etcd[1:], "use_proxies": True, "username": "root", "password": nodes.token},
                "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9}, "initdb": [{"auth": "trust"}, "no-sync"]},
                "postgresql": {"listen": sql, "connect_address": sql, "data_dir": str(home / str(index)),
                               "bin_dir": programs, "pgpass": str(home / f"{index}.pgpass"), "authentication": users,
                               "remove_data_directory_on_diverged_timelines": True,
                               "parameters": {"unix_socket_directories": str(home)}}}
            (home / f"{index}.yml").write_text(json.dumps(settings))
            log = stack.enter_context(open(WORK / f"patroni-{index}.log", "a"))
            stack.callback(stop_postgres, index)
            servers[index] = stack.enter_context(running(
                ["/usr/bin/python3", "-m", "patroni", home / f"{index}.yml"], user="postgres", cwd=home,
                env={"PYTHONPATH": str(home / "packages"), "PATH": "/usr/bin:/bin"}, stdout=log, stderr=log))

        def stop_postgres(index):
            if (home / str(index) / "postmaster.pid").exists():
                sp.run([f"{programs}/pg_ctl", "stop", "-m", "immediate", "-D", home / str(index)],
                       user="postgres", cwd=home, capture_output=True)

        def answers(index, role):
            try:
                return urllib.request.urlopen(f"http://{addresses[index]}/{role}", timeout=5).status == 200
            except OSError:
                return False

        def primaries():
            found = [index for index in range(3) if answers(index, "primary")]
            assert len(found) <= 1, f"{found} are all primary"
            return found

        def sql(index, text):
            port = addresses[3 + index].rsplit(":")[-1]
            return sp.run([f"{programs}/psql", "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-Atc", text],
                          capture_output=True, text=True).stdout.strip()

        [start(index) for index in range(3)]
        [primary] = wait_for("a primary", primaries)
        sql(primary, "create table rounds (round int)")
        with nodes.leader_killed_every(5) as killed:
            for round in range(1, 5):
                wait_for("a write", lambda: sql(primary, f"insert into rounds values ({round})"))
                wait_for("all have every row", lambda: all(
                    sql(index, "select count(*) from rounds") == str(round) for index in range(3)))
                if round == 4:
                    return print(f"leaders of Loggos killed: {len(killed)}")
                assert primaries() == [primary], "it has lost its lease while it ran"
                old, began = primary, time.monotonic()
                os.killpg(servers[old].pid, signal.SIGKILL)
                stop_postgres(old)
                [primary] = wait_for("another primary", primaries)
                print(f"pg{primary} follows pg{old} after {time.monotonic() - began:.1f} s", flush=True)
                start(old)
