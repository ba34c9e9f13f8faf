//! Puts the product's own source files under the models: as they are, and once with each of
//! [`MUTANTS`], which the models must catch.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The files that the models run.
const FILES: [&str; 2] = ["channel", "wake"];

struct Mutant {
    name: &'static str,
    file: &'static str,
    /// What stands in the file, each once, and what the mutant has in its place.
    edits: &'static [(&'static str, &'static str)],
}

const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "sleep_checked_before_the_push",
        file: "channel",
        edits: &[
            (
                "let pushed = if",
                "let sleeps = self.shared.sleeps.swap(false, Ordering::AcqRel); let pushed = if",
            ),
            ("if self.shared.sleeps.swap(false, Ordering::AcqRel)", "if sleeps"),
        ],
    },
    Mutant {
        name: "sleep_checked_relaxed",
        file: "channel",
        edits: &[("sleeps.swap(false, Ordering::AcqRel)", "sleeps.swap(false, Ordering::Relaxed)")],
    },
    Mutant {
        name: "sleep_announced_relaxed",
        file: "channel",
        edits: &[("sleeps.swap(true, Ordering::AcqRel)", "sleeps.swap(true, Ordering::Relaxed)")],
    },
    Mutant {
        name: "sleep_announced_after_the_look",
        file: "channel",
        edits: &[
            (
                "self.announced = true;",
                "self.announced = true; let is_empty = self.queue.is_empty();",
            ),
            ("        self.queue.is_empty()\n", "        is_empty\n"),
        ],
    },
    Mutant {
        name: "sleep_ended_by_a_store",
        file: "channel",
        edits: &[(
            "sleeps.swap(false, Ordering::Relaxed)",
            "sleeps.store(false, Ordering::Relaxed)",
        )],
    },
    Mutant {
        name: "wake_arrives_after_the_look",
        file: "wake",
        edits: &[
            ("self.pending.swap(false, Ordering::AcqRel);", ""),
            (
                "self.asked.swap(false, Ordering::AcqRel)",
                "let asked = self.asked.swap(false, Ordering::AcqRel);
                self.pending.swap(false, Ordering::AcqRel); asked",
            ),
        ],
    },
];

impl Mutant {
    /// The file with the edits.
    fn text(&self, source: &Path) -> String {
        let path = source.join(self.file).with_extension("rs");
        let text = fs::read_to_string(&path).expect("the product's file can be read");
        println!("cargo::rerun-if-changed={}", path.display());
        self.edits.iter().fold(text, |text, (from, to)| {
            assert_eq!(text.matches(from).count(), 1, "{}: {from:?} stands there once", self.name);
            text.replacen(from, to, 1)
        })
    }
}

fn main() {
    let here = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it"));
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let source = here.join("../../crates/loggos-sys/src/shared");
    let models = here.join("src/models.rs");
    let mut variants = variant("product", &source, None, &models);
    for mutant in MUTANTS {
        let written = out.join(mutant.name).with_extension("rs");
        fs::write(&written, mutant.text(&source)).expect("the build's folder can be written");
        variants += &variant(mutant.name, &source, Some((mutant.file, &written)), &models);
    }
    println!("cargo::rerun-if-changed=build.rs");
    fs::write(out.join("variants.rs"), variants).expect("the build's folder can be written");
}

/// A module with the files, one of them perhaps replaced, and the models beside them.
fn variant(name: &str, source: &Path, mutant: Option<(&str, &Path)>, models: &Path) -> String {
    let mut text = format!("pub mod {name} {{\n    use crate::sync;\n");
    for file in FILES {
        let path = match mutant {
            Some((of, path)) if of == file => path.to_path_buf(),
            _ => source.join(file).with_extension("rs"),
        };
        text += &format!("    #[path = {path:?}]\n    mod {file};\n");
    }
    text + &format!("    #[path = {models:?}]\n    pub mod models;\n}}\n")
}
