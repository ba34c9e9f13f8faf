//! Reads lines on another thread, a few megabytes ahead, and groups them into appends.

use std::io::{BufRead, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use loggos_base::limits::{APPEND_BYTES_MAX, APPEND_RECORDS_MAX, RECORD_BYTES_MAX};
use loggos_base::records::RECORD_PREFIX_SIZE;

use crate::cli::error::CliError;
use crate::cli::text_file::{UTF8_BOM, is_utf16};

/// How far the reader may be ahead of the append in flight.
const LINES_QUEUED_MAX: usize = 4 * APPEND_RECORDS_MAX;
const BYTES_QUEUED_MAX: usize = 4 * APPEND_BYTES_MAX;
const INPUT_BYTES: usize = 256 * 1024;

type Line = Result<Vec<u8>, CliError>;

struct Reader<R> {
    input: BufReader<R>,
    bytes_max: usize,
    is_text: bool,
    has_warned: bool,
}

impl<R: Read> Reader<R> {
    /// Sends lines until the input ends or fails, or nobody receives them.
    fn run(mut self, sender: &SyncSender<Line>, queued_bytes: &AtomicUsize) {
        for number in 1.. {
            let line = match self.line(number) {
                Ok(None) => return,
                Ok(Some(line)) if self.is_text && line.trim_ascii().is_empty() => continue,
                Ok(Some(line)) => line,
                Err(error) => return drop(sender.send(Err(error))),
            };
            queued_bytes.fetch_add(line.len(), Ordering::Relaxed);
            if sender.send(Ok(line)).is_err() {
                return;
            }
            while queued_bytes.load(Ordering::Relaxed) > BYTES_QUEUED_MAX {
                std::thread::park();
            }
        }
    }

    fn line(&mut self, number: u64) -> Result<Option<Vec<u8>>, CliError> {
        let (mut line, bytes_max) = (Vec::new(), self.bytes_max);
        let mut input =
            self.input.by_ref().take((UTF8_BOM.len() + bytes_max + b"\r\n".len()) as u64);
        let read = input.read_until(b'\n', &mut line);
        if read
            .map_err(|error| CliError::failed(format!("standard input, line {number}: {error}")))?
            == 0
        {
            return Ok(None);
        }
        line.pop_if(|byte| *byte == b'\n');
        let (has_mark, is_wide) =
            (number == 1 && line.starts_with(UTF8_BOM), number == 1 && is_utf16(&line));
        if is_wide {
            return Err(CliError::usage(
                "the input is in UTF-16; convert it to UTF-8, or append it whole with --file",
            ));
        } else if self.is_text {
            line.drain(..if has_mark { UTF8_BOM.len() } else { 0 });
            line.pop_if(|byte| *byte == b'\r');
        } else if (has_mark || line.ends_with(b"\r"))
            && !std::mem::replace(&mut self.has_warned, true)
        {
            let what = if has_mark { "a byte order mark" } else { "a carriage return" };
            warning!("line {number} has {what}, which stays in its record; --text drops it");
        }
        if line.len() > bytes_max {
            return Err(CliError::usage(format!(
                "line {number} is longer than {bytes_max} bytes, the size limit for a record"
            )));
        }
        Ok(Some(line))
    }
}

/// Waits for the first line of each append, and adds those that have been read already.
pub(super) struct Batches {
    lines: Receiver<Line>,
    queued_bytes: Arc<AtomicUsize>,
    /// The reader thread is never joined, because it may block on input forever.
    reader: JoinHandle<()>,
    /// The bytes that precede each line in an append.
    prefix_size: usize,
    /// A line that did not fit into the previous batch.
    next: Option<Vec<u8>>,
    pub(super) failed: Option<CliError>,
}

impl Batches {
    pub(super) fn read(
        input: impl Read + Send + 'static,
        envelope_size: usize,
        is_text: bool,
    ) -> Result<Batches, CliError> {
        let reader = Reader {
            input: BufReader::with_capacity(INPUT_BYTES, input),
            bytes_max: RECORD_BYTES_MAX.saturating_sub(envelope_size),
            is_text,
            has_warned: false,
        };
        let ((sender, lines), queued_bytes) =
            (sync_channel(LINES_QUEUED_MAX), Arc::new(AtomicUsize::new(0)));
        let (thread, queued) =
            (std::thread::Builder::new().name("stdin".to_owned()), queued_bytes.clone());
        let reader = thread.spawn(move || reader.run(&sender, &queued));
        let reader =
            reader.map_err(|error| CliError::failed(format!("cannot start a thread: {error}")))?;
        let prefix_size = RECORD_PREFIX_SIZE + envelope_size;
        Ok(Batches { lines, queued_bytes, reader, prefix_size, next: None, failed: None })
    }

    pub(super) fn next(&mut self) -> Option<Vec<Vec<u8>>> {
        let first = match self.next.take() {
            Some(line) => line,
            None if self.failed.is_some() => return None,
            None => self.lines.recv().ok().and_then(|line| self.keep(line))?,
        };
        let mut bytes = self.prefix_size + first.len();
        let mut batch = vec![first];
        while batch.len() < APPEND_RECORDS_MAX
            && self.failed.is_none()
            && let Ok(line) = self.lines.try_recv()
            && let Some(line) = self.keep(line)
        {
            bytes += self.prefix_size + line.len();
            if bytes > APPEND_BYTES_MAX {
                self.next = Some(line);
                break;
            }
            batch.push(line);
        }
        self.queued_bytes.fetch_sub(batch.iter().map(Vec::len).sum(), Ordering::Relaxed);
        self.reader.thread().unpark();
        Some(batch)
    }

    fn keep(&mut self, line: Line) -> Option<Vec<u8>> {
        line.map_err(|error| self.failed = Some(error)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::client::append::after;
    use crate::cli::error::Exit;

    const UNKNOWN: Exit = Exit::Unknown;

    fn batches(input: &[u8]) -> (Vec<Vec<Vec<u8>>>, Option<CliError>) {
        let mut batches = Batches::read(std::io::Cursor::new(input.to_vec()), 0, false).unwrap();
        while !batches.reader.is_finished() {
            std::thread::yield_now();
        }
        let all = std::iter::from_fn(|| batches.next()).collect();
        (all, batches.failed)
    }

    #[test]
    fn lines_are_records_with_or_without_a_last_line_break() {
        let (found, failed) = batches(b"one\n\nthree");
        assert_eq!(found, [[&b"one"[..], b"", b"three"]]);
        assert_eq!(failed, None);
        assert_eq!(batches(b"").0.len(), 0);
    }

    #[test]
    fn the_reader_stays_a_few_megabytes_ahead() {
        let input = [vec![b'x'; 99_999], vec![b'\n']].concat().repeat(200);
        let mut batches = Batches::read(std::io::Cursor::new(input), 0, false).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(200));
        assert!(batches.queued_bytes.load(Ordering::Relaxed) <= BYTES_QUEUED_MAX + 100_000);
        assert_eq!(std::iter::from_fn(|| batches.next()).flatten().count(), 200);
    }

    #[test]
    fn batches_keep_the_limits_of_an_append_and_the_order() {
        let line = vec![b'x'; 400 * 1024];
        let input: Vec<u8> = (0..5).flat_map(|_| line.iter().copied().chain(*b"\n")).collect();
        let (found, _) = batches(&input);
        assert_eq!(found.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);

        let input: Vec<u8> = (0..APPEND_RECORDS_MAX + 1).flat_map(|_| *b"a\n").collect();
        let (found, _) = batches(&input);
        assert_eq!(found.iter().map(Vec::len).collect::<Vec<_>>(), [APPEND_RECORDS_MAX, 1]);
    }

    #[test]
    fn the_longest_line_passes_and_a_longer_one_ends_it_after_those_before() {
        let mut input = b"first\n".to_vec();
        input.extend(vec![b'y'; RECORD_BYTES_MAX]);
        input.extend(b"\nlast");
        let (found, failed) = batches(&input);
        assert_eq!(found.iter().map(Vec::len).sum::<usize>(), 3);
        assert_eq!(failed, None);

        let mut input = b"first\n".to_vec();
        input.extend(vec![b'y'; RECORD_BYTES_MAX + 1]);
        input.extend(b"\nlast");
        let (found, failed) = batches(&input);
        assert_eq!(found, [[b"first".to_vec()]]);
        let failed = failed.unwrap();
        let told = |count| after(count, failed.clone());
        assert_eq!([0, 1, 9].map(|count| told(count).exit), [Exit::Usage, UNKNOWN, UNKNOWN]);
        let text = |count| told(count).message;
        assert!(text(0).ends_with("record; nothing was appended"), "{}", text(0));
        assert!(text(1).starts_with("line 2 is longer than 1048576 bytes"), "{}", text(1));
        assert!(text(1).ends_with("the line before it was appended"));
        assert!(text(9).ends_with("the 9 lines before it were appended"));
    }
}
