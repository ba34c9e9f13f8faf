"""Keys that move from etcd to Loggos and back, or through a backup."""

import shutil

from servers import ALL, Etcd, Loggos, pb, run, wait_for


def test_keys_keep_their_revisions_and_can_go_back():
    with Etcd(secure=True) as source, Loggos() as loggos, Etcd() as back:
        old, new = source.client(), loggos.client()
        old.LeaseGrant(pb.LeaseGrantRequest(ID=-7, TTL=900))
        old.put_many([b"%d" % (number % 700) for number in range(3000)], value=b"\xff")
        for key in (b"\0", b"\xff"):
            old.put(key, bytes(1_500_000), lease=-7)
        old.DeleteRange(pb.DeleteRangeRequest(key=b"1", range_end=b"2"))
        before = old.range(**ALL)
        tls = [f"--etcd-{flag}={file}" for flag, file in zip(["cacert", "key", "cert"], source.tls_files)]
        command = ["kv", "import", "--from-etcd", source.urls[0], *tls]
        assert "TLS settings" in loggos.run(*command[:-2], check=False).stderr
        assert int(loggos.run(*command).stdout) == before.count
        after, revision = new.range(**ALL, revision=before.header.revision), before.header.revision
        assert (after.kvs, after.header.revision) == (before.kvs, revision)
        assert new.LeaseTimeToLive(pb.LeaseTimeToLiveRequest(ID=-7)).grantedTTL == 900
        assert "not empty" in loggos.run(*command, check=False).stderr

        stream = new.watches()
        stream.create(**ALL, start_revision=revision)
        assert stream.next().compact_revision == revision + 1
        stream.create(**ALL, start_revision=revision + 1)
        assert new.put(b"next") == stream.events(1)[0].kv.mod_revision == revision + 1

        etcdctl = ["etcdctl", "--endpoints", back.urls[0]]
        for line in ("user add root:pass", "user grant-role root root", "auth enable"):
            run(*etcdctl, *line.split())
        command = ["kv", "export", "--without-revisions", "--to-etcd", back.endpoints[0], "--etcd-user=root:pass"]
        assert "user name is empty" in loggos.run(*command[:-1], check=False).stderr
        loggos.run(*command)
        assert "must be empty" in loggos.run(*command, check=False).stderr
        run(*etcdctl, "--user=root:pass", "auth", "disable")
        ours, theirs = ([(kv.key, kv.value, kv.lease) for kv in of.range(**ALL).kvs] for of in (new, back.client()))
        assert ours == theirs


def test_a_snapshot_of_etcd_is_recognised():
    with Etcd() as etcd, Loggos() as loggos:
        run("etcdctl", "--endpoints", etcd.urls[0], "snapshot", "save", etcd.folder / "db")
        assert "--from-etcd" in loggos.run("kv", "import", etcd.folder / "db", check=False).stderr


def test_a_watch_fails_after_a_restore():
    with Loggos() as loggos:
        output = loggos.folder / "watch.log"
        watch = loggos.spawn("watch", "etcdctl", "--endpoints", loggos.urls[0], "watch", "a", "--rev=1")
        loggos.client().put(b"a")
        loggos.run("backup", "--to", loggos.folder / "backup")
        for _ in range(25):
            loggos.client().put(b"a")
        wait_for(lambda: output.read_text().count("PUT") == 26)
        loggos.kill(0)
        shutil.rmtree(loggos.folder / "node-1")
        loggos.start(0)
        loggos.found()
        loggos.run("restore", "--from", loggos.folder / "backup")
        assert watch.wait(60) != 0 and "has been compacted" in output.read_text()
