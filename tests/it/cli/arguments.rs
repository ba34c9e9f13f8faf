//! A command does what its arguments say, or says that it did not.

use std::process::{Command, Output};

use crate::harness::{Cluster, assert_refused, secure};

/// Runs a shell's command line in the cluster's directory.
pub(super) fn shell(cluster: &Cluster, line: &str) -> Output {
    let mut shell = Command::new("sh");
    let script = format!("loggos() {{ \"$0\" \"$@\"; }}; {line}");
    shell.args(["-ec", &script, env!("CARGO_BIN_EXE_loggos")]).current_dir(&cluster.dir);
    shell.envs(secure::variables()).env("LOGGOS_TARGET", cluster.targets()).output().unwrap()
}

#[test]
fn arguments_are_honoured_or_reported() {
    let cluster = Cluster::start_with_leader(1);
    for line in [
        "loggos log create a --retention-age 7D --record-bytes-max 1K",
        "loggos log create a --retention-age 168h --strict; loggos log create a --strict",
    ] {
        let output = shell(&cluster, line);
        let understood = b"loggos: the log \"a\" has a retention of 7 days\n";
        assert!(output.status.success() && output.stderr == understood, "{line}: {output:?}");
    }
    for (line, printed) in [
        (r#"loggos tail --timeout 1e19 --target "$LOGGOS_TARGET, $LOGGOS_TARGET""#, "0\n"),
        ("loggos kv put k -5; loggos kv get k", "-5\n"),
        (r#"loggos kv txn --if 'version("k")=0' --then 'del k' --else 'get "k"'"#, "k=-5\n"),
        (r#"printf 'value("k") = "-5"\n\nput k "a b"\nget k\n' | loggos kv txn"#, "k=a b\n"),
        (r#"loggos kv txn --literal --then 'put k "a"' --then 'get k'"#, "k=\"a\"\n"),
    ] {
        let output = shell(&cluster, line);
        let is_quiet = output.status.success() && output.stderr.is_empty();
        assert!(is_quiet && output.stdout.ends_with(printed.as_bytes()), "{line}: {output:?}");
    }
    for (line, code, said) in [
        ("loggos log create a --retention-age 1d", 3, "exists with --retention-age 604800s"),
        ("loggos log create a --record-bytes-max 1M --strict", 3, "--record-bytes-max 1024"),
        ("loggos log set a", 2, "no setting"),
        ("loggos log abandon --slots 0", 0, "nothing to abandon"),
        ("loggos append --if-tail 7", 3, "tail is at 0"),
        ("loggos read --from 1000", 3, "beyond the tail, which is 0"),
        ("loggos read --since 1700000000", 2, "1970-01-20"),
        ("loggos kv put k=v", 2, "to store an empty value"),
        ("loggos kv txn", 2, "the transaction is empty"),
        ("loggos kv txn --then 'put a 1; put b 2'", 2, "repeat the flag"),
        ("loggos lock job -- ./missing", 3, "./missing"),
        ("loggos member add 1=$LOGGOS_TARGET --learner", 3, "already a voter"),
        ("loggos backup --to s3:/bucket", 2, "s3://bucket/prefix"),
        ("export LOGGOS_LOG=verbose; loggos tail", 0, "`verbose` is neither"),
        ("export LOGGOS_TARGET=; loggos tail", 2, "in LOGGOS_TARGET: an address is empty"),
        ("loggos tail --target a:b", 2, "for '--target"),
        (
            "unset LOGGOS_TLS_CA LOGGOS_TLS_CERT LOGGOS_TLS_KEY
             loggos serve --check --data node-1 --format-cluster test --format-node 1 \
             --format-members 1=$LOGGOS_TARGET --format-groups 2",
            0,
            "--format-groups 2 has no effect",
        ),
    ] {
        assert_refused(&shell(&cluster, line), code, &[said]);
    }
}

#[test]
fn the_habits_of_other_tools_work() {
    let cluster = Cluster::start_with_leader(1);
    let run = |line| shell(&cluster, &format!("export XDG_CONFIG_HOME=$PWD; {line}"));
    for (line, printed) in [
        ("loggos log create a >log; seq 20 | loggos append a >log; loggos tail a", "20\n"),
        ("loggos read a --last 2", "19\n20\n"),
        ("loggos read a -n 2 --to 5", "4\n5\n"),
        ("loggos read a -fn 3 --count 2", "18\n19\n"),
        ("loggos trim a --before 18; loggos read a -n 1k", "18\n19\n20\n"),
        ("loggos read a --since 2020-01-31 --count 1 --target :${LOGGOS_TARGET#*:}", "19\n"),
        (
            r"printf '\357\273\277a\r\n\r\nb\r\n' | loggos append --text; loggos read",
            "0\n1\na\nb\n",
        ),
        ("loggos profile set p --target $LOGGOS_TARGET; loggos profile set q --target :1", ""),
        (
            "for name in p q; do \
             loggos profile set $name ${LOGGOS_TOKEN_FILE:+--token-file \"$LOGGOS_TOKEN_FILE\"}; \
             done",
            "",
        ),
        (
            "unset LOGGOS_TARGET; export LOGGOS_PROFILE=p; loggos lock job -- echo --profile",
            "--profile\n",
        ),
        ("export LOGGOS_PROFILE=q; loggos tail a --profile p", "20\n"),
        ("export LOGGOS_TARGET=:1 LOGGOS_TOKEN_FILE=missing; loggos tail a --profile p", "20\n"),
        ("loggos tail a --profile q --target $LOGGOS_TARGET", "20\n"),
        (
            "loggos profile delete p; loggos profile list | cut -d ' ' -f -3",
            "q: --target 127.0.0.1:1\n",
        ),
    ] {
        let output = run(line);
        assert!(
            output.status.success() && output.stdout == printed.as_bytes(),
            "{line}: {output:?}"
        );
    }
    for (line, code, said) in [
        (r"printf 'a\nb\r\n' | loggos append", 0, "line 2 has a carriage return"),
        (r"printf '\377\376a\0' | loggos append", 2, "UTF-16"),
        ("loggos read a --log a", 2, "cannot be used with"),
        ("loggos read --profile p", 2, "no profile"),
        ("export LOGGOS_PROFILE=q; loggos trim --all", 2, "LOGGOS_TARGET contradicts the profile"),
        ("loggos kv export --space misspelt", 3, "has never had a key"),
        ("loggos profile delete ../q", 2, "not a valid profile name"),
        ("export LOGGOS_PROFILE=q; loggos restore --from set", 2, "--target"),
        ("loggos serve --config /dev/zero", 2, "over the limit"),
        (
            "loggos bench --target $LOGGOS_TARGET --rate 0.1k --duration 2 --warmup 0 --log a",
            3,
            "records of the log \"a\"; add --yes",
        ),
    ] {
        assert_refused(&run(line), code, &[said]);
    }
    let refused = String::from_utf8(run("loggos read --profile q --timeout 1").stderr).unwrap();
    assert!(refused.contains("Connection refused") && !refused.contains("in time"), "{refused}");
}
