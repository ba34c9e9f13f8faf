//! Which folder of `src/`, and which crate, may import which: the arrows of `docs/architecture.md`.

use crate::Finding;
use crate::source::{Code, Tree};

/// Folder → what it may import besides itself.
/// `client` is the crate `loggos-client`, `gateway` the crate `loggos-gateway`.
const ARROWS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("paxos", &["base"]),
    ("io", &["base"]),
    ("state_machine", &["base"]),
    ("wire", &["base", "paxos"]),
    ("log", &["base", "io"]),
    ("uring", &["base", "io"]),
    ("posix", &["base", "io", "uring"]),
    ("tls", &["base", "io", "wire", "client"]),
    ("node", &["base", "paxos", "log", "wire", "state_machine", "io"]),
    ("server", &["base", "node", "wire", "io", "log", "state_machine"]),
    ("backup", &["base", "client", "state_machine"]),
    ("loadgen", &["base", "client", "wire", "tls"]),
    (
        "sim",
        &["base", "io", "log", "node", "server", "client", "wire", "state_machine", "paxos", "tls"],
    ),
    (
        "cli",
        &[
            "base",
            "io",
            "log",
            "state_machine",
            "node",
            "server",
            "uring",
            "posix",
            "wire",
            "client",
            "gateway",
            "backup",
            "loadgen",
            "tls",
            "sim",
        ],
    ),
];

/// The crates that others embed → what each may import of the others.
const CRATES: &[(&str, &[&str])] = &[
    ("loggos-protocol", &[]),
    ("loggos-tls", &["loggos_protocol"]),
    ("loggos-client", &["loggos_protocol", "loggos_tls"]),
    ("loggos-gateway", &["loggos_client", "loggos_protocol", "loggos_tls"]),
];

/// What the protocol core must not hold: it gets the time, and does nothing itself.
const IMPURE: [&str; 6] =
    ["std::thread", "std::net", "std::fs", "std::time::Instant", "SystemTime", "async "];

/// The folder of `src/` that a file is in.
fn folder(path: &str) -> Option<&str> {
    Some(path.strip_prefix("src/")?.split_once('/')?.0)
}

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

fn check_file(file: &Code<'_>, folder: &str) -> Vec<Finding> {
    let Some((_, allowed)) = ARROWS.iter().find(|(name, _)| *name == folder) else {
        return vec![Finding::new(file.path, 0, format!("src/{folder} has no row"))];
    };
    let is_folder =
        |name: &str| name == "client" || ARROWS.iter().any(|(folder, _)| *folder == name);
    let wrong = imports(&file.code)
        .into_iter()
        .filter(|(_, import)| is_folder(import) && *import != folder && !allowed.contains(import));
    let embeds = ["client", "gateway"]
        .into_iter()
        .filter(|name| file.code.contains(&format!("loggos_{name}::")) && !allowed.contains(name));
    let embeds = embeds.map(|name| Finding::new(file.path, 0, format!("imports loggos_{name}")));
    let mut found: Vec<Finding> = wrong
        .map(|(line, import)| Finding::new(file.path, line, format!("imports {import}")))
        .collect();
    found.extend(embeds);
    if folder == "paxos" {
        let held = IMPURE.into_iter().filter(|impure| file.code.contains(impure));
        found.extend(held.map(|impure| Finding::new(file.path, 0, format!("holds {impure}"))));
    }
    found
}

/// What a file of one of [`CRATES`] imports of the others, and may not.
fn check_crate(file: &Code<'_>) -> Vec<Finding> {
    let name = file.path.strip_prefix("crates/").and_then(|path| path.split('/').next());
    let Some((own, allowed)) = CRATES.iter().find(|(known, _)| Some(*known) == name) else {
        return Vec::new();
    };
    let others = CRATES.iter().filter(|(other, _)| other != own).map(|(other, _)| *other);
    let others = others.map(|other| other.replace('-', "_")).chain(["loggos".to_owned()]);
    let wrong = others.filter(|other| {
        !allowed.contains(&other.as_str()) && file.code.contains(&format!("{other}::"))
    });
    wrong.map(|other| Finding::new(file.path, 0, format!("imports {other}"))).collect()
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let files = tree.product();
    let in_folders = files.iter().filter_map(|file| Some(check_file(file, folder(file.path)?)));
    in_folders.chain(files.iter().map(check_crate)).flatten().collect()
}
