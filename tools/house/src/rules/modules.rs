//! The location of the root file of a module that has a folder.
//!
//! Folders directly under `src/` use `mod.rs`, so that `ls src` lists the architecture. Deeper
//! modules use `name.rs` beside the folder `name/`.

use crate::Finding;
use crate::source::Tree;

/// Where the code of `path` belongs, if not there.
fn wanted(tree: &Tree, path: &str) -> Option<String> {
    if let Some(folder) = path.strip_suffix("/mod.rs") {
        let is_top = folder.rsplit('/').nth(1) == Some("src");
        return (!is_top).then(|| format!("{folder}.rs"));
    }
    let module = path.strip_prefix("src/")?.strip_suffix(".rs")?;
    let is_folder = !module.contains('/') && tree.has(&format!("src/{module}"));
    is_folder.then(|| format!("src/{module}/mod.rs"))
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let misplaced = tree.texts.keys().filter_map(|path| Some((path, wanted(tree, path)?)));
    misplaced.map(|(path, to)| Finding::new(path, 0, format!("move it to {to}"))).collect()
}
