//! Data directories as older versions format them.

use std::path::Path;

use loggos_base::Incarnation;
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_log::{DataDir, FormatRequest};
use loggos_sys::shared::DirectStorage;

/// Replaces a blank directory with one whose incarnation records no feature level.
pub(super) fn format_again(data: &Path) {
    let storage = || DirectStorage::new(data).expect("the directory exists");
    let blank = DataDir::load(&mut storage()).expect("it is formatted");
    std::fs::remove_dir_all(data).and_then(|()| std::fs::create_dir(data)).expect("it is ours");
    let request = FormatRequest {
        cluster: blank.cluster,
        incarnation: Incarnation(!blank.incarnation.0),
        node: blank.node,
        members: blank.members,
        group_count: blank.group_count,
        segment_bytes: blank.segment_bytes,
        entry_bytes_max: BUFFER_BYTES_MAX,
        preallocate_bytes: 0,
    };
    DataDir::format(&mut storage(), &request).expect("it is empty");
}
