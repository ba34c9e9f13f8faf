//! A node inside the test's own process.

use loggos::embedded::{EmbeddedNode, EmbeddedOptions};
use loggos_client::blocking::Client;
use loggos_client::{ClientOptions, LogConfig};

use crate::harness::{free_address, scratch_dir};

#[test]
fn start_reports_damage_in_any_group() {
    let (data, address) = (scratch_dir(), free_address());
    let mut options = EmbeddedOptions::new(data.path(), &address);
    (options.groups, options.preallocate_bytes) = (2, Some(0));
    let node = EmbeddedNode::start(&options).unwrap();
    let client =
        Client::connect([&address], ClientOptions { allow_blank: true, ..Default::default() })
            .unwrap();
    client.init_at(&address).unwrap();
    for number in 0..10 {
        client.create_log(&LogConfig::named(&format!("log-{number}"))).unwrap();
    }
    assert!(node.is_running());
    node.stop().unwrap();

    std::fs::remove_file(data.path().join("group-0001/vote")).unwrap();
    let error = EmbeddedNode::start(&options).unwrap_err().to_string();
    assert!(error.starts_with("group 1: "), "{error}");
}
