//! Test settings from environment variables.

use std::io::Write;
use std::str::FromStr;

/// The number in an environment variable, if it is set.
pub(crate) fn number<T: FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

/// How many rounds, kills or seconds a long test takes: the number in its own `variable`, or else
/// the `default` times `LOGGOS_TEST_SCALE`.
pub(crate) fn scaled<T: TryFrom<u64>>(variable: &str, default: u64) -> T {
    let count = number(variable).unwrap_or(default * number("LOGGOS_TEST_SCALE").unwrap_or(1));
    T::try_from(count).unwrap_or_else(|_| panic!("{variable} is too large: {count}"))
}

/// A seed that differs for each commit, and is constant outside a repository.
pub(crate) fn seed_of_commit() -> u64 {
    let git = std::process::Command::new("git")
        .args(["rev-parse", "HEAD"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output();
    let text = git.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let digits = text.unwrap_or_default();
    u64::from_str_radix(digits.get(..8).unwrap_or("1"), 16).expect("a commit is hexadecimal")
}

/// Reports that the test cannot run on this host. In CI that is a failure.
pub(crate) fn skip(why: &str) {
    assert!(!std::env::var("CI").is_ok_and(|ci| ci == "true"), "CI must run every test: {why}");
    // Written directly, because the test runner hides what a passing test prints.
    let text = format!("\nskipped: {}: {why}\n", test_name().unwrap_or_default());
    std::io::stderr().write_all(text.as_bytes()).expect("standard error can be written");
}

/// The full name of the test, on the thread that the test runner has started for it.
pub(super) fn test_name() -> Option<String> {
    std::thread::current().name().filter(|name| name.contains("::")).map(str::to_owned)
}

/// The module of that test: `members` for `cluster::members::…`.
pub(super) fn test_module() -> Option<String> {
    test_name()?.split("::").nth(1).map(str::to_owned)
}
