//! `loggos setup`, and the README's commands for three hosts and a fourth.

use super::tutorial::isolated;
use crate::harness::{scratch_dir, skip};

/// Each host is an address and a home directory. The operator is at home in the current one.
const HOSTS: &str = r#"
    export HOME=$PWD LOGGOS_PREALLOCATE_BYTES=0
    for n in 1 2 3 4; do ip addr add 10.0.0.$n/32 dev lo; mkdir 10.0.0.$n; done
    scp() { cp -r "$2" "${3%:}"; }
    on() { (cd "$1"; shift; exec "$@" 2>log) & }
    retry() {
        for _ in $(seq 300); do "$@" 2>last && return; sleep 0.2; done
        cat last */log; false
    }
    refused() {
        ! "${@:2}" 2>last && grep -qF -- "$1" last && return
        echo "not refused: $*"; cat last; false
    }
"#;

fn run_on_hosts(script: &str) {
    if !isolated("true").output().is_ok_and(|output| output.status.success()) {
        return skip("several hosts need namespaces and ip");
    }
    let folder = scratch_dir();
    let output = isolated(&format!("{HOSTS}{script}")).current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// The commands that create the cluster, and those that add a host.
fn commands_of_readme() -> [String; 2] {
    let (_, section) = include_str!("../../../README.md").split_once("## Three hosts").unwrap();
    let mut blocks = section.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let on_its_host = |line: &str| match line.split_once("# on ") {
        Some((command, host)) => format!("on {} {command}\n", host.split(';').next().unwrap()),
        None if line.starts_with("loggos init") => format!("retry {line}\n"),
        None => format!("{line}\n"),
    };
    [(); 2].map(|()| blocks.next().unwrap().lines().map(on_its_host).collect())
}

#[test]
fn the_readme_makes_a_closed_cluster_that_a_fourth_host_joins() {
    let [create, add] = commands_of_readme();
    assert!(create.lines().count() <= 8, "{create}");
    run_on_hosts(&format!(
        r#"{create}
        echo kept | loggos append --profile orders
        {add}
        has_voted() {{ loggos member list --profile orders | grep '10.0.0.4.*voter'; }}
        retry has_voted
        retry loggos status --check healthy --profile orders
        [ "$(loggos read --profile orders --target 10.0.0.4)" = kept ]
        for n in 1 4; do
            refused 'only TLS' loggos read --target 10.0.0.$n
            refused 'access token' loggos read --target 10.0.0.$n --tls-ca orders/ca.pem
        done
        refused 'in plain text' loggos read --target 10.0.0.1 --token-file orders/root.token
        refused --tier-dir loggos cluster set --profile orders --tier "file://$PWD/chosen"
        [ ! -e chosen ]
        [ -z "$(find 10.* -name ca.key)" ]"#
    ));
}

#[test]
fn a_host_joins_a_cluster_with_placement_and_a_tier() {
    let [create, add] = commands_of_readme();
    run_on_hosts(&format!(
        r#"export LOGGOS_TIER_DIR=$PWD/tier
        {create}
        loggos cluster set --profile orders --tier "file://$PWD/tier"
        retry loggos cluster set --profile orders --replicas 3
        {add}
        is_listed() {{ loggos host list --profile orders | grep '10.0.0.4.*active'; }}
        retry is_listed"#
    ));
}

#[test]
fn a_new_disk_at_a_members_address_replaces_that_member() {
    run_on_hosts(
        r#"loggos setup c --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --data /srv/loggos
        start() { on 10.0.0.$1 loggos serve --config "$PWD/c/node-$2/loggos.toml" --data data; }
        for n in 1 2 3; do start $n $n; done
        retry loggos init --profile c
        kill $!; wait $!; rm -r 10.0.0.3/data
        refused '--replaces 3' loggos setup c --add 10.0.0.3
        loggos setup c --add 10.0.0.3 --replaces 3
        grep /srv/loggos c/node-4/loggos.toml
        start 3 4
        is_replaced() { loggos member list --profile c | cut -c1 | xargs | grep '1 2 4'; }
        retry is_replaced"#,
    );
}

#[test]
fn setup_replaces_nothing() {
    run_on_hosts(
        "refused twice loggos setup orders --hosts a,a
        refused 'user name' loggos setup orders --hosts root@a
        refused loopback loggos setup orders --hosts a,127.0.0.1
        loggos setup orders --hosts a
        cp -r orders before
        refused 'not empty' loggos setup orders --hosts a
        refused 'profile \"orders\" exists' loggos setup orders --hosts b --dir other
        diff -r orders before
        [ ! -e other ]",
    );
}

#[test]
fn nothing_listens_beyond_loopback_without_credentials() {
    run_on_hosts(
        r#"node="serve --data data --format-cluster c --format-node 1 --format-members"
        loggos setup c --hosts 10.0.0.1
        while read -r line; do refused --insecure timeout 30 loggos $line; done <<END
            $node 1=10.0.0.1:7400
            $node 1=10.0.0.1:7400 --check
            $node 1=some-name:7400
            $node 1=10.0.0.1:7400 --root-token-file c/root.token
            $node 1=127.0.0.1:7400 --listen :7400
            $node 1=127.0.0.1:7400 --http :7480
            $node 1=127.0.0.1:7400 --etcd [::]:2379
            $node 1=127.0.0.1:7400 --kafka 127.0.0.1:9092,10.0.0.1:9092
            serve --config c/node-1/loggos.toml --tls-mode prefer
            serve --config c/node-1/loggos.toml --allow-anonymous
            serve --data data --join 10.0.0.1 --listen 10.0.0.4:7400
            gateway --http :7480
            gateway --kafka :9092 --tls-ca c/ca.pem --token-file c/root.token
            dev --data data --kafka 0.0.0.0:9092
            bench null --listen 0.0.0.0:7500
            bench agent --listen 0.0.0.0:7500
            bench agent --listen 0.0.0.0:7500 --tls-ca c/ca.pem --token-file c/root.token
END
        [ ! -e data ]
        LOGGOS_INSECURE=1 on 10.0.0.1 loggos $node 1=10.0.0.1:7400 --http :7480
        on 10.0.0.2 loggos $node 1=10.0.0.2:7400 --insecure
        for n in 1 2; do retry loggos init --target 10.0.0.$n; done"#,
    );
}

#[test]
fn an_agent_serves_only_the_holders_of_its_token_over_tls() {
    run_on_hosts(
        r#"loggos setup c --hosts 10.0.0.1
        loggos cert client agent --host 10.0.0.2 --dir c
        on . loggos serve --config c/node-1/loggos.toml
        retry loggos init --profile c
        (umask 077; loggos token create other --allow admin --profile c >other.token)
        loggos bench agent --listen 10.0.0.2:7500 --profile c \
            --tls-cert c/client-agent.pem --tls-key c/client-agent.key &
        bench="loggos bench --profile c --agents 10.0.0.2:7500 --rate 100 --duration 0.5 --warmup 0"
        retry $bench
        refused "agent's token" $bench --token-file other.token"#,
    );
}
