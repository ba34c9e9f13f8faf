// Searches the records of a source from the newest to the oldest, in scans of bounded size.

const SCAN_RECORDS_MAX = 100_000n;
const SCAN_BYTES_MAX = 64 * 2 ** 20;
export const MATCHES_MAX = 50;
const STEP_RECORDS_MAX = 1000n;
/** A step grows until it reads this much. */
const STEP_BYTES = 2 ** 18;

const decoder = new TextDecoder();

/** Returns a test for records. `kind` is "key" for a whole key, or "text" for any part. */
export function matcher(kind, text) {
  const isKey = ([name, value]) => name === "key" && decoder.decode(value) === text;
  const contains = bytes => decoder.decode(bytes).toLowerCase().includes(text.toLowerCase());
  return kind === "key"
    ? ({ headers }) => headers.some(isKey)
    : ({ headers, value }) => contains(value) || headers.some(([, value]) => contains(value));
}

const sizeOf = ({ headers, value }) =>
  headers.reduce((sum, [, value]) => sum + value.length, value.length);

/**
 * Scans the positions from `first` up to `before`, backwards, until it reaches a bound. After each
 * step it yields the records `found` so far, and the position `from` which it has searched.
 * With several `shares`, it gets only one of them of the bounds on records and bytes.
 */
export async function* scan(source, matches, first, before, signal, shares = 1) {
  const [found, recordsMax] = [[], SCAN_RECORDS_MAX / BigInt(shares) || 1n];
  const end = before - recordsMax > first ? before - recordsMax : first;
  let [from, bytes, step] = [before, 0, 16n];
  while (from > end && bytes < SCAN_BYTES_MAX / shares && found.length < MATCHES_MAX) {
    const start = from - step > end ? from - step : end;
    const read = await source.read({ from: start, limit: from - start }, signal);
    const stepBytes = read.reduce((sum, record) => sum + sizeOf(record), 0);
    bytes += stepBytes;
    if (read.length && read.at(-1).position < from - 1n) {
      // The records are too large for one response.
      step = BigInt(read.length);
      continue;
    }
    const hits = read.filter(record => record.position < from && matches(record)).reverse();
    found.push(...hits.slice(0, MATCHES_MAX - found.length));
    from = found.length === MATCHES_MAX ? found.at(-1).position : start;
    if (stepBytes < STEP_BYTES && 2n * step <= STEP_RECORDS_MAX) step *= 2n;
    yield { found, from };
  }
}
