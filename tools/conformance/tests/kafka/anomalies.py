"""Finds what must never happen in a history of transactions."""

from collections import Counter
from dataclasses import dataclass
from itertools import pairwise

COMMITTED, ABORTED, UNKNOWN = "committed", "aborted", "unknown"


@dataclass
class Transaction:
    """`records` are pairs of a partition and a value that no other record has."""

    writer: int
    records: list
    outcome: str = ABORTED


def anomalies(transactions, final, readers):
    """Yields the kind and the evidence of each anomaly.

    `transactions` has each writer's transactions in order. `final` maps each partition to its offsets and values, as
    read_committed returns them once no transaction is open. `readers` has the same for each reader during the run.
    """
    written = [(record, transaction) for transaction in transactions for record in transaction.records]
    sources = {record: (order, transaction) for order, (record, transaction) in enumerate(written)}
    for view in [final, *readers]:
        for partition, found in view.items():
            for value, count in Counter(value for _, value in found).items():
                if (partition, value) not in sources:
                    yield "phantom", (partition, value)
                elif sources[partition, value][1].outcome == ABORTED:
                    yield "aborted read", (partition, value)
                if count > 1:
                    yield "duplicate", (partition, value)

    stored = {(partition, value) for partition, found in final.items() for _, value in found}
    for transaction in transactions:
        missing = [record for record in transaction.records if record not in stored]
        if missing and transaction.outcome == COMMITTED:
            yield "lost write", (missing, transaction)
        if 0 < len(missing) < len(transaction.records):
            yield "torn transaction", (missing, transaction)

    for partition, found in final.items():
        known = [sources[partition, value] for _, value in found if (partition, value) in sources]
        for (earlier, first), (later, second) in pairwise(sorted(known, key=lambda source: source[1].writer)):
            if first.writer == second.writer and earlier > later:
                yield "reordering", (written[earlier][0], written[later][0])
        for view in readers:
            if view[partition] != found[:len(view[partition])]:
                yield "divergent read", (partition, sorted(set(view[partition]) ^ set(found))[:3])
