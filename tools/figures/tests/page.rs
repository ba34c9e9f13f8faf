//! Tests `figures page` end to end, on a history that older versions wrote.

use std::path::Path;
use std::process::Command;

#[test]
fn kept_history_becomes_a_page() {
    let folder = tempfile::tempdir().unwrap();
    let history = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/history.jsonl");
    std::fs::copy(history, folder.path().join("history.jsonl")).unwrap();
    let figures = |folder: &Path| {
        Command::new(env!("CARGO_BIN_EXE_figures")).arg("page").arg(folder).output().unwrap()
    };
    let output = figures(folder.path());
    assert!(output.status.success(), "{output:?}");
    let page = std::fs::read_to_string(folder.path().join("index.html")).unwrap();
    assert!(page.lines().filter(|line| line.starts_with("<tr><td>")).count() > 50, "{page}");
    assert_eq!(figures(&folder.path().join("missing")).status.code(), Some(1));
}
