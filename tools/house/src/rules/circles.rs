//! Files of one folder that import each other, so that none of them can be read alone.
//!
//! The modules of a folder are its files and its folders. Module `a` points to `b` when something
//! in `a` names `b`: by path, or by a name that the folder itself re-exports (`pub use b::Name`).
//!
//! A module that only declares other modules groups files by concept, and is not a layer. Its files
//! count as those of the folder above.

use std::collections::{BTreeMap, BTreeSet};

use crate::Finding;
use crate::source::{Code, Tree};

/// A module's path from its crate's root on, the crate's folder first.
type Path = Vec<String>;

/// The module that a file is; `None` outside of a `src/`.
fn module_of(path: &str) -> Option<Path> {
    let (root, below) = path.split_at(path.find("src/")?);
    let below = below.strip_prefix("src/")?.strip_suffix(".rs")?;
    let mut module = vec![format!("{root}src")];
    module.extend(below.split('/').map(str::to_owned));
    if matches!(module.last().map(String::as_str), Some("mod" | "lib" | "main")) {
        module.pop();
    }
    Some(module)
}

/// The paths that a file names from `crate`, `self` or `super` on, groups written out.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let mut found = Vec::new();
    let starts =
        ["crate::", "super::", "self::"].map(|start| code.match_indices(start)).into_iter();
    for (index, _) in starts.flatten() {
        let is_inner = code[..index].ends_with("::")
            || code[..index].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == '$');
        if !is_inner {
            read_path(&code[index..], &mut Vec::new(), &mut found);
        }
    }
    found
}

/// Reads the path at the front of `text`, adds it (and those of its groups) to `found`, and returns
/// what follows.
fn read_path<'t>(
    text: &'t str,
    before: &mut Vec<&'t str>,
    found: &mut Vec<Vec<&'t str>>,
) -> &'t str {
    let depth = before.len();
    let mut rest = text.trim_start();
    loop {
        if let Some(group) = rest.strip_prefix('{') {
            rest = group;
            while !rest.trim_start().starts_with('}') && !rest.trim().is_empty() {
                let behind = read_path(rest, before, found);
                let behind = behind.find([',', '}']).map_or("", |end| &behind[end..]);
                rest = behind.strip_prefix(',').unwrap_or(behind);
            }
            rest = rest.trim_start().strip_prefix('}').unwrap_or("");
            break;
        }
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        before.push(&rest[..end]);
        rest = &rest[end..];
        match rest.strip_prefix("::") {
            Some(behind) if !behind.starts_with('<') => rest = behind,
            _ => {
                found.push(before.clone());
                break;
            }
        }
    }
    before.truncate(depth);
    rest
}

/// Where `path`, as `module` writes it, leads.
fn resolve(module: &Path, path: &[&str]) -> Path {
    let mut at = module.clone();
    let mut names = path.iter();
    for name in names.by_ref() {
        match *name {
            "crate" => at.truncate(1),
            "super" => _ = at.pop(),
            "self" => {}
            other => {
                at.push(other.to_owned());
                break;
            }
        }
    }
    at.extend(names.map(|name| (*name).to_owned()));
    at
}

/// What the module of a folder hands on: name → the module below it that has it.
fn handed_on(module: &Path, code: &str, groups: &BTreeSet<Path>) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for (index, _) in code.match_indices("use ") {
        let mut paths = Vec::new();
        read_path(&code[index + "use ".len()..], &mut Vec::new(), &mut paths);
        for path in paths {
            let path = if path[0] == "self" { &path[1..] } else { &path[..] };
            let whole: Path =
                module.iter().cloned().chain(path.iter().map(|name| (*name).to_owned())).collect();
            if let [child, .., name] = &flatten(&whole, groups)[flatten(module, groups).len()..] {
                found.insert(name.clone(), child.clone());
            }
        }
    }
    found
}

/// Whether a file does nothing but declare modules.
fn is_group(code: &str) -> bool {
    let mut lines = code.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_declaration = |line: &str| line.contains("mod ") && line.ends_with(';');
    code.contains("mod ") && lines.all(|line| line.starts_with('#') || is_declaration(line))
}

/// Joins the name of each group in a path to the name that follows it.
fn flatten(path: &Path, groups: &BTreeSet<Path>) -> Path {
    let mut flat = Path::new();
    for (depth, name) in path.iter().enumerate() {
        match flat.last_mut().filter(|_| groups.contains(&path[..depth])) {
            Some(group) => *group = format!("{group}/{name}"),
            None => flat.push(name.clone()),
        }
    }
    flat
}

/// The folders, each with the modules in it and whom each of them names.
type Graph = BTreeMap<Path, BTreeMap<String, BTreeSet<String>>>;

fn graph(files: &[Code<'_>]) -> Graph {
    let modules = files.iter().filter_map(|file| Some((module_of(file.path)?, file)));
    let (groups, modules): (Vec<_>, Vec<_>) =
        modules.partition(|(module, file)| module.len() > 1 && is_group(&file.code));
    let groups: BTreeSet<Path> = groups.into_iter().map(|(module, _)| module).collect();
    let mut graph = Graph::new();
    for (module, _) in &modules {
        let module = flatten(module, &groups);
        for depth in 1..module.len() {
            let children = graph.entry(module[..depth].to_vec()).or_default();
            children.entry(module[depth].clone()).or_default();
        }
    }
    let handed: BTreeMap<Path, BTreeMap<String, String>> = modules
        .iter()
        .map(|(module, file)| (flatten(module, &groups), handed_on(module, &file.code, &groups)))
        .collect();
    for (written, file) in &modules {
        let module = flatten(written, &groups);
        for target in paths(&file.code).iter().map(|path| flatten(&resolve(written, path), &groups))
        {
            let common = module.iter().zip(&target).take_while(|(a, b)| a == b).count();
            let (folder, Some(from)) = (&module[..common], module.get(common)) else { continue };
            let Some(name) = target.get(common) else { continue };
            let Some(children) = graph.get_mut(folder) else { continue };
            let folder = folder.to_vec();
            let to = if children.contains_key(name) {
                Some(name)
            } else {
                handed.get(&folder).and_then(|names| names.get(name))
            };
            let to = to.filter(|to| *to != from && children.contains_key(*to)).cloned();
            children.get_mut(from).expect("every module is listed").extend(to);
        }
    }
    graph
}

/// Everything that `from` leads to.
fn reach<'g>(edges: &'g BTreeMap<String, BTreeSet<String>>, from: &'g str) -> BTreeSet<&'g str> {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
    while let Some(next) = open.pop() {
        open.extend(edges[next].iter().map(String::as_str).filter(|to| seen.insert(*to)));
    }
    seen
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut found = Vec::new();
    for (folder, edges) in graph(&tree.product()) {
        // The folders of a crate are the arrows' affair.
        if folder.len() == 1 && folder[0] == "src" {
            continue;
        }
        let reached: BTreeMap<&str, BTreeSet<&str>> =
            edges.keys().map(|name| (name.as_str(), reach(&edges, name))).collect();
        for name in edges.keys().filter(|name| reached[name.as_str()].contains(name.as_str())) {
            let back = |to: &&String| reached[to.as_str()].contains(name.as_str());
            let next: Vec<&str> = edges[name].iter().filter(back).map(String::as_str).collect();
            let what = format!("{name} names {}, which lead back", next.join(", "));
            found.push(Finding::new(&folder.join("/"), 0, what));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_written_out() {
        let code = "use super::{a::{B, c::D}, e}; f(crate::g::h::<I>()); self::j::K";
        let mut found = paths(code);
        found.sort_unstable();
        let wanted: Vec<Vec<&str>> = vec![
            vec!["crate", "g", "h"],
            vec!["self", "j", "K"],
            vec!["super", "a", "B"],
            vec!["super", "a", "c", "D"],
            vec!["super", "e"],
        ];
        assert_eq!(found, wanted);
    }
}
