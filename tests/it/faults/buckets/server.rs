//! A small S3 server on loopback, whose requests a test can delay or refuse. Like some real
//! servers, it has no bulk delete.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, RwLock};

pub(super) struct Request {
    pub method: String,
    /// The object's name in its bucket.
    pub key: String,
    query: String,
    /// By their names in lower case.
    pub headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Request {
    fn read(stream: &TcpStream) -> Option<Request> {
        let mut input = BufReader::new(stream);
        let mut lines =
            input.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let first = lines.next()?;
        let header = |line: String| {
            line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        };
        let headers: BTreeMap<_, _> = lines.filter_map(header).collect();
        let mut body =
            vec![0; headers.get("content-length").map_or(0, |size| size.parse().unwrap())];
        input.read_exact(&mut body).ok()?;
        let mut words = first.split(' ');
        let (method, target) = (words.next()?.to_owned(), words.next()?);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let key = path.splitn(3, '/').nth(2).unwrap_or_default().to_owned();
        Some(Request { method, key, query: query.replace("%2F", "/"), headers, body })
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }
}

/// An HTTP status and a message.
pub(super) type Rejection = (u16, &'static str);
type Hook = Arc<dyn Fn(&Request) -> Option<Rejection> + Send + Sync>;

#[derive(Default)]
struct State {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    hook: RwLock<Option<Hook>>,
}

impl State {
    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        let Some(request) = Request::read(&stream) else { return Ok(()) };
        let hook = self.hook.read().unwrap().clone();
        let answer =
            hook.and_then(|hook| hook(&request)).map_or_else(|| self.answer(&request), Err);
        let (status, header, body) = answer.unwrap_or_else(|(status, message)| {
            (status, String::new(), format!("<Error><Message>{message}</Message></Error>").into())
        });
        let head = format!(
            "HTTP/1.1 {status} \r\n{header}Content-Length: {}\r\nETag: \"1\"\r\n\
             Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nConnection: close\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes())?;
        stream.write_all(if request.method == "HEAD" { &[] } else { &body })
    }

    /// Returns the status, a further header line if any, and the body.
    fn answer(&self, request: &Request) -> Result<(u16, String, Vec<u8>), Rejection> {
        let (mut objects, key) = (self.objects.lock().unwrap(), &request.key);
        let body = match (request.method.as_str(), request.parameter("prefix")) {
            ("PUT", _) if request.headers.contains_key("x-amz-copy-source") => {
                return Err((501, "NotImplemented"));
            }
            ("PUT", _) => {
                if request.headers.contains_key("if-none-match") && objects.contains_key(key) {
                    return Err((412, "PreconditionFailed"));
                }
                objects.insert(key.clone(), request.body.clone());
                Vec::new()
            }
            ("DELETE", _) => {
                objects.remove(key);
                Vec::new()
            }
            ("GET", Some(prefix)) => {
                let mut page = String::new();
                for (key, object) in objects.iter().filter(|(key, _)| key.starts_with(prefix)) {
                    page += &format!(
                        "<Contents><Key>{key}</Key><Size>{}</Size>\
                         <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                        object.len()
                    );
                }
                format!("<ListBucketResult>{page}</ListBucketResult>").into()
            }
            ("GET" | "HEAD", None) => {
                let object = objects.get(key).ok_or((404, "NoSuchKey"))?;
                if let Some(range) = request.headers.get("range") {
                    let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
                    let [first, last] = [first, last].map(|at| at.parse::<usize>().unwrap());
                    let last = last.min(object.len() - 1);
                    let header =
                        format!("Content-Range: bytes {first}-{last}/{}\r\n", object.len());
                    return Ok((206, header, object[first..=last].to_vec()));
                }
                object.clone()
            }
            _ => return Err((501, "NotImplemented")),
        };
        Ok((200, String::new(), body))
    }
}

pub(super) struct S3Server {
    pub address: SocketAddr,
    state: Arc<State>,
    listener: TcpListener,
}

impl S3Server {
    pub(super) fn start() -> S3Server {
        let (listener, state) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<State>::default());
        let (accepting, shared) = (listener.try_clone().unwrap(), state.clone());
        std::thread::spawn(move || {
            for stream in accepting.incoming().map_while(Result::ok) {
                let state = shared.clone();
                std::thread::spawn(move || state.serve(stream));
            }
        });
        S3Server { address: listener.local_addr().unwrap(), state, listener }
    }

    /// Calls `hook` before every request from now on.
    pub(super) fn intercept(
        &self,
        hook: impl Fn(&Request) -> Option<Rejection> + Send + Sync + 'static,
    ) {
        *self.state.hook.write().unwrap() = Some(Arc::new(hook));
    }

    /// The size of the tier's objects that hold records.
    pub(super) fn record_bytes(&self) -> usize {
        let objects = self.state.objects.lock().unwrap();
        objects
            .iter()
            .filter(|(key, _)| key.ends_with(".records"))
            .map(|(_, object)| object.len())
            .sum()
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // This ends the thread that accepts connections.
        _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}
