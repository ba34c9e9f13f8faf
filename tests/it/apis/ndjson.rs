//! Appends and reads with one record per line.

use serde_json::{Value, json};

use crate::harness::http::{Gateways, get, try_request};

const NDJSON: &str = "application/x-ndjson";
const RECORDS: &str = "/api/v1/logs/default/records";

#[test]
fn lines_are_appended_atomically_and_read_as_lines() {
    let node = Gateways::start(&[]);
    let append = |query: &str, header, body: &[u8]| {
        try_request(&node.http, &format!("POST {RECORDS}?{query}"), &[header], body).unwrap()
    };
    let typed = ("content-type", NDJSON);
    let from_windows = "\u{feff}{\"a\":1}\r\n\r\n \n [2] \n\"é\"".as_bytes();
    assert_eq!(append("split=lines", typed, from_windows).ok(), json!({"first": 0, "count": 3}));
    append("split=lines&if_tail=3", ("content-type", "application/json"), b"4\n").ok();
    assert_eq!(append("", typed, b"5\n6\n").ok()["count"], 1);
    for (status, cause, header, body) in [
        (400, "no records", typed, b"\n".to_vec()),
        (400, "UTF-16", typed, b"\xff\xfe1\0\n\0".to_vec()),
        (400, "compressed", ("content-encoding", "gzip"), b"1".to_vec()),
        (415, "--data-binary", ("content-type", "application/x-www-form-urlencoded"), Vec::new()),
        (413, "16384 lines", typed, b"1\n".repeat(16_385)),
        (413, "line 3", typed, [b"1\n\n1".to_vec(), vec![b'0'; 1 << 20]].concat()),
    ] {
        let reply = append("split=lines", header, &body);
        assert!(reply.status == status && reply.json().to_string().contains(cause), "{cause}");
    }

    let page = get(&node.http, &format!("{RECORDS}?format=ndjson"));
    let headers = ["content-type", "loggos-next", "loggos-tail"].map(|name| page.header(name));
    assert_eq!(headers, [NDJSON, "5", "5"].map(Some));
    let lines = str::from_utf8(&page.body).unwrap().strip_suffix('\n').unwrap().split('\n');
    let values = lines.map(|line| serde_json::from_str::<Value>(line).unwrap()["value"].take());
    assert_eq!(Vec::from_iter(values), [r#"{"a":1}"#, " [2] ", "\"é\"", "4", "5\n6\n"]);
    let read = |accept: &str| {
        try_request(&node.http, &format!("GET {RECORDS}"), &[("accept", accept)], &[]).unwrap()
    };
    assert_eq!(read(&format!("text/html, {NDJSON}; q=0.9")).body, page.body);
    assert_eq!(read(&format!("{NDJSON};q=0, */*")).ok()["next"], 5);
    assert_eq!(get(&node.http, &format!("{RECORDS}?format=ndjson&from=5")).body, b"");
}
