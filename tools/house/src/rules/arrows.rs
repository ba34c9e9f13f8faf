//! The rules on imports that Cargo cannot check: between the folders of one crate, which
//! dependencies the crates may have, and the purity of the protocol core.

use crate::Finding;
use crate::source::{Code, Tree};

/// The folders of crates that have several, each with the sibling folders that it must not import.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("crates/loggos-node/src/wire/", &["node", "server"]),
    ("crates/loggos-node/src/node/", &["server"]),
    ("crates/loggos-sys/src/uring/", &["posix"]),
    ("crates/loggos-gateway/src/common/", &["etcd", "json", "s2"]),
    ("crates/loggos-gateway/src/etcd/", &["json", "s2"]),
    ("crates/loggos-gateway/src/s2/", &["etcd", "json"]),
];

/// The crates on the path of an append, and what none of them may depend on.
const LOWER_CRATES: [&str; 6] = ["base", "io", "log", "node", "paxos", "state"];
const TOO_HEAVY: [&str; 6] = ["tokio", "hyper", "rustls", "clap", "loggos-client", "loggos-tls"];

const CORE: &str = "crates/loggos-paxos/src/";
/// What the protocol core must not contain: it is given the time, and does nothing itself.
const IMPURE: [&str; 6] =
    ["std::thread", "std::net", "std::fs", "std::time::Instant", "SystemTime", "async "];
/// The only file of the core that knows what a value contains.
const BATCH_VALUE: &str = "crates/loggos-paxos/src/interface/batch_value.rs";

/// The folders that a file names: `crate::folder`, also within `use crate::{a::…, b::…}`.
fn imports(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for (index, _) in code.match_indices("crate::") {
        let line = code[..index].lines().count();
        let rest = &code[index + "crate::".len()..];
        let names: Vec<&str> = match rest.strip_prefix('{') {
            None => vec![rest],
            Some(group) => group[..group.find("};").unwrap_or(group.len())].split(',').collect(),
        };
        for name in names {
            let word = name.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
            found.extend(word.map(|word| (line, word)));
        }
    }
    found
}

fn check_file(file: &Code<'_>) -> Vec<Finding> {
    let row = FORBIDDEN.iter().find(|(folder, _)| file.path.starts_with(folder));
    let is_forbidden = |name: &str| row.is_some_and(|(_, forbidden)| forbidden.contains(&name));
    let wrong = imports(&file.code).into_iter().filter(|(_, name)| is_forbidden(name));
    let mut found: Vec<Finding> = wrong
        .map(|(line, name)| Finding::new(file.path, line, format!("imports {name}")))
        .collect();
    if file.path.starts_with(CORE) {
        let state = (file.path != BATCH_VALUE).then_some("loggos_state");
        let held = IMPURE.into_iter().chain(state).filter(|word| file.code.contains(word));
        found.extend(held.map(|word| Finding::new(file.path, 0, format!("holds {word}"))));
    }
    found
}

fn check_manifest(tree: &Tree, name: &str, forbidden: &[&str]) -> Vec<Finding> {
    let path = format!("crates/loggos-{name}/Cargo.toml");
    let lines = tree.texts.get(&path).into_iter().flat_map(|text| text.lines()).zip(1..);
    let heavy = lines.filter_map(|(line, number)| {
        let heavy = forbidden.iter().find(|heavy| line.starts_with(*heavy))?;
        Some(Finding::new(&path, number, format!("depends on {heavy}")))
    });
    heavy.collect()
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut found: Vec<Finding> = tree.product().iter().flat_map(check_file).collect();
    found.extend(LOWER_CRATES.iter().flat_map(|name| check_manifest(tree, name, &TOO_HEAVY)));
    // The code that both gateways need belongs in `loggos-gateway-common`.
    found.extend(check_manifest(tree, "gateway", &["loggos-kafka"]));
    found
}
