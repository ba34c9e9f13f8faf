//! The tests that both backends must pass. Each backend instantiates them in its own module with
//! [`backend_tests`], so that a filter such as `uring::` selects them.

pub(crate) mod conformance;
pub(crate) mod death;

use std::path::Path;

use loggos_io::Io;

use crate::shared::{DirLock, MigrationEndpoint, Resolver, Waker};

pub(crate) trait Backend: Io + Sized {
    /// The number of configurations to test. World 0 uses the production options.
    const WORLDS: u64;

    fn is_available() -> bool {
        true
    }

    fn start(world: u64, data_dir: Option<&Path>, resolver: Resolver) -> Self;
    fn hold_lock(&mut self, lock: &DirLock);
    fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint);
    fn waker(&self) -> Waker;
}

macro_rules! backend_tests {
    ($backend:ty) => {
        use $crate::tests::{conformance, death};

        loggos_testkit::conformance_tests!(conformance::Loops<$backend>);

        #[test]
        fn lock_is_held_after_its_file_is_closed() {
            death::lock_is_held_after_its_file_is_closed::<$backend>();
        }

        #[test]
        fn lock_of_a_killed_process_outlives_its_writes() {
            death::lock_of_a_killed_process_outlives_its_writes::<$backend>(module_path!());
        }

        #[test]
        #[ignore = "run by lock_of_a_killed_process_outlives_its_writes, which kills it"]
        fn child_process_to_be_killed() {
            death::child_process_to_be_killed::<$backend>();
        }
    };
}
pub(crate) use backend_tests;
