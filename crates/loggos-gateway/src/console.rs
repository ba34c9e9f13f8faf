//! Serves the console: the page at `/`, and its scripts and styles under `/console/`.
//!
//! The files are compiled into the binary and contain no data of the cluster. The scripts use the
//! same APIs as any other client, with the user's access token.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::common::error::{ApiCode, ApiError, BEARER_CHALLENGE};
use crate::common::request::InPath;

pub(crate) const PAGE_ROUTE: &str = "/";
pub(crate) const FILE_ROUTE: &str = "/console/{file}";

/// Forbids other hosts, inline scripts, and the DOM functions that parse a string as HTML.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
                      img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'";

macro_rules! embed {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("console/", $name)))),*] };
}

/// The name and the content of each file.
const FILES: &[(&str, &str)] = embed![
    "api.js",
    "append.js",
    "chart.js",
    "consumers.js",
    "dom.js",
    "format.js",
    "health.js",
    "history.js",
    "json.js",
    "kafka.js",
    "keys.js",
    "list.js",
    "live-tail.js",
    "logs.js",
    "main.js",
    "overview.js",
    "placement.js",
    "ranges.js",
    "record-table.js",
    "records.js",
    "route.js",
    "search-panel.js",
    "search.js",
    "sign-in.js",
    "status.js",
    "streams.js",
    "tasks.js",
    "tier.js",
    "topic-search.js",
    "topics.js",
    "transactions.js",
    "value.js",
    "style.css",
];

fn respond(content_type: &'static str, content: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // After an upgrade, the scripts must match the new version's API.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, content).into_response()
}

pub(crate) fn page() -> Response {
    respond("text/html; charset=utf-8", include_str!("console/index.html"))
}

pub(crate) async fn file(InPath(name): InPath<String>) -> Result<Response, ApiError> {
    let (_, content) = FILES.iter().find(|(known, _)| *known == name).ok_or_else(|| {
        ApiError::new(StatusCode::NOT_FOUND, ApiCode::NoSuchPath, "the console has no such file")
    })?;
    if name.ends_with(".css") {
        Ok(respond("text/css; charset=utf-8", content))
    } else {
        Ok(respond("text/javascript; charset=utf-8", content))
    }
}

/// A request for which the console, rather than the browser, should prompt for a token.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConsoleRequest {
    /// A browser opens the page.
    Page,
    /// The page's script calls an API.
    Api,
}

impl ConsoleRequest {
    pub(crate) fn detect(route: &str, headers: &HeaderMap) -> Option<ConsoleRequest> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        if route == PAGE_ROUTE && text("accept").is_some_and(|types| types.contains("text/html")) {
            return Some(ConsoleRequest::Page);
        }
        (text("x-requested-with") == Some("loggos-console")).then_some(ConsoleRequest::Api)
    }

    /// Adapts a 401 response, and leaves any other unchanged.
    pub(crate) fn prompt_for_token(self, response: Response) -> Response {
        if response.status() != StatusCode::UNAUTHORIZED {
            return response;
        }
        let mut response = match self {
            ConsoleRequest::Page => (StatusCode::UNAUTHORIZED, page()).into_response(),
            ConsoleRequest::Api => response,
        };
        // Replaces the Basic challenge, which would open the browser's password dialog.
        let challenge = HeaderValue::from_static(BEARER_CHALLENGE);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_imported_script_is_embedded() {
        let imports = FILES.iter().flat_map(|(_, content)| content.split(" from \"./").skip(1));
        let imports = Vec::from_iter(imports.filter_map(|rest| rest.split('"').next()));
        assert!(imports.contains(&"api.js"));
        for import in imports {
            assert!(FILES.iter().any(|(name, _)| *name == import), "add {import} to FILES");
        }
    }
}
