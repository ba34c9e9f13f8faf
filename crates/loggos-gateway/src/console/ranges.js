// Reads ranges of positions from a source of records, in either direction.
//
// A position need not have a record: compaction, aborted transactions and trims leave gaps of any
// length. The end of a range may be *held* by an open transaction, so that it cannot be read yet.
//
// A *page* has the `records` of the positions `from..to`, newest first. `isHeld` means that an open
// transaction holds up the position `to`.

export const max = (a, b) => (a > b ? a : b);
export const min = (a, b) => (a < b ? a : b);

/** Makes one request, whose page may end before `to`. */
async function readOnce(source, from, to, count, signal) {
  const limit = min(BigInt(count), to - from);
  const { records, next } = await source.read({ from, limit }, signal);
  return {
    // A read that crosses a gap can return records beyond the range.
    records: records.filter(record => record.position < to).reverse(),
    from, to: max(from, min(next, to)), isHeld: next <= from,
  };
}

/** Returns the page with the oldest `count` records of `from..to`. */
export async function readOldest(source, from, to, count, signal) {
  let page = { records: [], from, to: from, isHeld: false };
  while (page.to < to && page.records.length < count && !page.isHeld) {
    const more = await readOnce(source, page.to, to, count - page.records.length, signal);
    page = { ...more, from, records: [...more.records, ...page.records] };
  }
  return page;
}

/** Sources only read forwards. Halving keeps few pages in memory until the newest is reached. */
async function* bisect(source, from, to, count, signal) {
  if (from >= to) return;
  const page = await readOnce(source, from, to, count, signal);
  if (!page.isHeld) {
    const middle = (page.to + to) / 2n;
    yield* bisect(source, middle, to, count, signal);
    yield* bisect(source, page.to, middle, count, signal);
  }
  yield page;
}

/** Yields `from..to` in pages of at most `count` records, newest first. Held pages come first. */
export async function* readBackwards(source, from, to, count, signal) {
  for (let width = BigInt(count); to > from;) {
    const start = max(from, to - width);
    let found = 0;
    for await (const page of bisect(source, start, to, count, signal)) {
      found += page.records.length;
      yield page;
    }
    // Doubling crosses a gap of a billion positions in fewer than thirty requests.
    if (found < count) width *= 2n;
    to = start;
  }
}

/** Returns the page with the newest `count` records of `from..to`. */
export async function readNewest(source, from, to, count, signal) {
  const page = { records: [], from, to, isHeld: false };
  for await (const older of readBackwards(source, from, to, count, signal)) {
    if (older.isHeld) [page.to, page.isHeld] = [older.to, true];
    page.records.push(...older.records.slice(0, count - page.records.length));
    if (page.records.length === count) return { ...page, from: page.records.at(-1).position };
  }
  return page;
}
