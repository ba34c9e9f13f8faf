//! The cost of an idle log on one node. The gateway is a separate process, so that its memory is
//! not counted.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::error::Error;
use crate::local::cluster::{Cluster, Setup};
use crate::local::loggos::Loggos;
use crate::os::host::Stop;
use crate::os::service::{Service, free_address};
use crate::os::threads::in_parallel;

const CONNECTIONS: usize = 128;
const TIMEOUT: Duration = Duration::from_mins(1);

pub fn run(loggos: &Loggos, count: u64) -> Result<(), Error> {
    let mut cluster = Cluster::start(loggos, 1, Setup::without_preallocation())?;
    cluster.ask("cluster upgrade --finalize")?;
    let http = free_address()?;
    let command = cluster.command(&format!("gateway --http {http}"));
    let gateway = Service::start("the gateway", &command, &cluster.folder().join("gateway.log"))?;
    loggos.stop.wait_for("the gateway is ready", TIMEOUT, || {
        let reply = connect(&http).and_then(|mut stream| request(&mut stream, "GET /readyz", ""));
        Ok(reply.ok().filter(|(status, _)| *status == 200))
    })?;

    let (empty_bytes, began) = (cluster.process(1)?.resident_bytes()?, Instant::now());
    let slowest_s = create_logs(&http, count, &loggos.stop)?.as_secs_f64();
    let seconds = began.elapsed().as_secs_f64();
    println!("{count} logs in {seconds:.0} s, the slowest {slowest_s:.3} s");
    cluster.shut_down(1)?;
    drop(gateway);

    let began = Instant::now();
    cluster.serve(1)?;
    let tail = cluster.ask(&format!("tail --log {}", name(count - 1)))?;
    let seconds = began.elapsed().as_secs_f64();
    if tail != "0\n" {
        return Err(Error::Failed(format!("the tail of a new log is {tail:?}")));
    }
    let bytes = cluster.process(1)?.resident_bytes()?.saturating_sub(empty_bytes) / count;
    println!("a start takes {seconds:.1} s; {bytes} bytes of memory for each log");
    Ok(())
}

/// A log name of 16 bytes.
fn name(number: u64) -> String {
    format!("job-{number:012}")
}

/// Returns the time that the slowest creation took.
fn create_logs(http: &str, count: u64, stop: &Stop) -> Result<Duration, Error> {
    let next = AtomicU64::new(0);
    let slowest = in_parallel(CONNECTIONS, |_| {
        let mut stream = connect(http).map_err(Error::system("connecting to the gateway"))?;
        let mut slowest = Duration::ZERO;
        loop {
            stop.check()?;
            let (number, began) = (next.fetch_add(1, Ordering::Relaxed), Instant::now());
            if number >= count {
                return Ok(slowest);
            }
            let body = format!(r#"{{"name":"{}"}}"#, name(number));
            let reply = request(&mut stream, "POST /api/v1/logs", &body);
            let (status, text) = reply.map_err(Error::system("creating a log"))?;
            if status != 201 {
                return Err(Error::Failed(format!("creating {}: {status} {text}", name(number))));
            }
            slowest = slowest.max(began.elapsed());
        }
    })?;
    Ok(slowest.into_iter().max().unwrap_or_default())
}

fn connect(address: &str) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(BufReader::new(stream))
}

fn request(stream: &mut BufReader<TcpStream>, line: &str, body: &str) -> io::Result<(u16, String)> {
    let headers = format!("content-length: {}\r\ncontent-type: application/json", body.len());
    let request = format!("{line} HTTP/1.1\r\nhost: a\r\n{headers}\r\n\r\n{body}");
    stream.get_mut().write_all(request.as_bytes())?;
    read_response(stream)
}

/// Reads the status and the body of one response. The gateway always states the length.
fn read_response(stream: &mut impl BufRead) -> io::Result<(u16, String)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let (Some(status), Some(length)) = (status, length) else {
        return Err(io::Error::other(format!("unexpected response: {head:?}")));
    };
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_on_one_connection_are_read_one_at_a_time() {
        let mut stream: &[u8] = b"HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\n{}\
            HTTP/1.1 409 Conflict\r\ndate: now\r\ncontent-length: 6\r\n\r\nexists\
            HTTP/1.1 200 OK\r\n";
        assert_eq!(read_response(&mut stream).unwrap(), (201, "{}".to_owned()));
        assert_eq!(read_response(&mut stream).unwrap(), (409, "exists".to_owned()));
        assert_eq!(read_response(&mut stream).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
