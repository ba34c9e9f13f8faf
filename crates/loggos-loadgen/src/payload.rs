//! The data that a load appends. Records are consecutive slices of it.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use loggos_base::limits::MIB;
use loggos_base::rng::Rng;
use serde::{Deserialize, Serialize};

/// Generated data repeats after this many bytes, which is far more than a run holds.
const GENERATED_BYTES: usize = MIB;
/// Only the beginning of a larger file is used.
const FILE_BYTES_MAX: u64 = 16 * MIB as u64;

/// Where the bytes of the records come from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Payload {
    /// Random bytes, which do not compress.
    #[default]
    Random,
    /// A generated request log, with one JSON object on each line.
    Json,
    /// The content of a file. It is not sent to agents.
    #[serde(skip)]
    File(Arc<[u8]>),
}

impl Payload {
    /// Reads the payload from a file.
    ///
    /// # Errors
    /// When the file cannot be read, or is empty.
    pub fn read(path: &Path) -> io::Result<Payload> {
        let mut content = Vec::new();
        if std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut content)? == 0 {
            return Err(io::Error::other("the file is empty"));
        }
        Ok(Payload::File(content.into()))
    }

    pub fn name(&self) -> &'static str {
        match self {
            Payload::Random => "random",
            Payload::Json => "json",
            Payload::File(_) => "file",
        }
    }

    pub(crate) fn is_random(&self) -> bool {
        *self == Payload::Random
    }

    /// Returns the data, which has at least `bytes_min` bytes. A shorter file is repeated.
    pub(crate) fn data(&self, bytes_min: usize, seed: u64) -> Vec<u8> {
        let push: fn(&mut Vec<u8>, &mut Rng) = match self {
            Payload::Random => |data, rng| data.extend_from_slice(&rng.next_u64().to_le_bytes()),
            Payload::Json => push_request,
            Payload::File(bytes) => return bytes.repeat(bytes_min.div_ceil(bytes.len()).max(1)),
        };
        let (mut data, mut rng) = (Vec::new(), Rng::new(seed));
        while data.len() < bytes_min.max(GENERATED_BYTES) {
            push(&mut data, &mut rng);
        }
        data
    }
}

/// Adds one line of a web service's request log.
fn push_request(data: &mut Vec<u8>, rng: &mut Rng) {
    let mut pick = |choices: &[&'static str]| choices[rng.below(choices.len() as u64) as usize];
    let service = pick(&["orders", "payments", "products", "search", "accounts"]);
    let region = pick(&["eu-west-1", "us-east-1", "ap-south-1"]);
    let method = pick(&["GET", "GET", "GET", "POST", "PUT"]);
    let status = pick(&["200", "200", "200", "200", "201", "304", "404", "500"]);
    let agent = pick(&[
        "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0",
        "Mozilla/5.0 (iPhone; CPU iPhone OS 17_5 like Mac OS X) AppleWebKit/605.1.15",
        "okhttp/4.12.0",
        "curl/8.5.0",
    ]);
    let (time_ms, request) = (1_700_000_000_000 + data.len() as u64 / 100, rng.next_u64());
    let [host, user, item, duration_us, bytes] =
        [32, 1_000_000, 100_000, 250_000, 50_000].map(|count| rng.below(count));
    writeln!(
        data,
        "{{\"timestamp_ms\":{time_ms},\"service\":\"{service}\",\"region\":\"{region}\",\
         \"host\":\"web-{host}\",\"request_id\":\"{request:016x}\",\"user_id\":{user},\
         \"method\":\"{method}\",\"path\":\"/api/v1/{service}/{item}\",\"status\":{status},\
         \"duration_us\":{duration_us},\"response_bytes\":{bytes},\"user_agent\":\"{agent}\"}}"
    )
    .expect("writing to memory does not fail");
}
