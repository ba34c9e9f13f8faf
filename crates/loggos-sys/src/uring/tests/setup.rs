//! Tests ring setup with injected errors from kernels that lack or forbid a feature.

use std::io;

use super::support::disk_dir;
use crate::uring::ring::{MEMORY_RETRIES_MAX, NewFlags, build, wait_for_memory};
use crate::uring::{Uring, UringError, UringOptions};

/// Runs `build` against a fake kernel that returns `answers` in order. Also returns the flags of
/// each attempt.
fn build_against(answers: &[Result<(), i32>]) -> (Result<(), UringError>, Vec<NewFlags>) {
    let mut asked = Vec::new();
    let result = build(|flags| {
        let answer = answers.get(asked.len()).copied().expect("no more attempts than that");
        asked.push(flags);
        answer.map_err(io::Error::from_raw_os_error)
    });
    (result, asked)
}

#[test]
fn drops_only_unknown_flags() {
    let (result, asked) = build_against(&[Ok(())]);
    assert!(result.is_ok());
    assert_eq!(asked, [NewFlags { no_sqarray: true }]);
    let (result, asked) = build_against(&[Err(libc::EINVAL), Ok(())]);
    assert!(result.is_ok());
    assert_eq!(asked, [NewFlags { no_sqarray: true }, NewFlags { no_sqarray: false }]);
}

#[test]
fn names_a_kernel_that_is_too_old() {
    let (result, asked) = build_against(&[Err(libc::EINVAL), Err(libc::EINVAL)]);
    let text = result.unwrap_err().to_string();
    assert!(text.contains("Linux 6.1 or newer"), "{text}");
    assert_eq!(asked.len(), 2);
}

#[test]
fn refusals_name_the_remedy() {
    let cases = [
        (libc::ENOSYS, "6.1 or newer"),
        (libc::EPERM, "io_uring"),
        (libc::ENOMEM, "ulimit -l"),
        (libc::EMFILE, "ulimit -n"),
    ];
    for (errno, advice) in cases {
        let (result, asked) = build_against(&[Err(errno)]);
        let error = result.unwrap_err();
        assert!(matches!(error, UringError::Denied { .. }));
        assert!(error.to_string().contains(advice), "{error}");
        assert_eq!(asked.len(), 1);
    }
    // The advice is also given if the error comes from the retry with fewer flags.
    let (result, _) = build_against(&[Err(libc::EINVAL), Err(libc::ENOMEM)]);
    assert!(result.unwrap_err().to_string().contains("ulimit -l"));
}

#[test]
fn waits_for_kernel_memory_within_a_bound() {
    // Each case has the number of attempts that fail with ENOMEM, and whether setup succeeds.
    for (lacking, is_made) in [(0, true), (3, true), (MEMORY_RETRIES_MAX, true), (1000, false)] {
        let (mut attempts, mut pauses) = (0, 0);
        let make = || {
            attempts += 1;
            let answer = if attempts > lacking { Ok(()) } else { Err(libc::ENOMEM) };
            build(|_| answer.map_err(io::Error::from_raw_os_error))
        };
        let result = wait_for_memory(make, |_| pauses += 1);
        assert_eq!(result.is_ok(), is_made, "{lacking}");
        assert_eq!(pauses, lacking.min(MEMORY_RETRIES_MAX));
        assert_eq!(attempts, pauses + 1);
    }
    // Other errors are not retried.
    let denied = || build::<()>(|_| Err(io::Error::from_raw_os_error(libc::EPERM)));
    assert!(wait_for_memory(denied, |_| panic!("it waits")).is_err());
}

#[test]
fn error_names_a_missing_folder() {
    let dir = disk_dir();
    let missing = dir.path().join("missing");
    let error = Uring::new(Some(&missing), UringOptions::default()).err().expect("it is missing");
    assert!(error.to_string().contains("missing"), "{error}");
}
