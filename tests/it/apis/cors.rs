//! Requests from pages of other web sites. `tools/conformance` repeats them in a real browser.

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::harness::http::{Gateways, try_request};

const APP: &str = "https://app.example";
const RECORDS: &str = "/api/v1/logs/default/records";

#[test]
fn only_allowed_origins_read_and_append() {
    let flag = "--http-allow-origin";
    for (flags, for_app, for_others) in [
        (&[][..], None, None),
        (&[flag, "http://localhost:3000, https://App.example:443/"], Some(APP), None),
        (&[flag, "*"], Some("*"), Some("*")),
    ] {
        let node = Gateways::start(flags);
        let secret = node.cluster.command("token create page --allow admin").unwrap();
        let password = format!("Basic {}", BASE64_STANDARD.encode(format!("x:{secret}")));
        for (origin, allowed) in [(APP, for_app), ("https://app.example.test", for_others)] {
            let send = |method: &str, path: &str, header| {
                let (request, headers) = (format!("{method} {path}"), [("origin", origin), header]);
                let reply = try_request(&node.http, &request, &headers, &[]).expect("it answers");
                assert_eq!(reply.header("access-control-allow-origin"), allowed, "{request}");
                reply
            };
            let text = ("content-type", "text/plain");
            assert_eq!(send("GET", "/api/v1/logs/missing", text).status, 404);
            assert_eq!(send("POST", RECORDS, text).status, allowed.map_or(403, |_| 200));
            let with_password = send("POST", RECORDS, ("authorization", &password));
            assert_eq!(with_password.status, if allowed == Some(APP) { 200 } else { 403 });
            let asked = ("access-control-request-headers", "authorization,s2-basin");
            let preflight = send("OPTIONS", "/v1/streams", asked);
            if allowed.is_some() {
                assert_eq!(preflight.status, 200);
                assert_eq!(preflight.header("access-control-allow-headers"), Some(asked.1));
            }
        }
    }
}
