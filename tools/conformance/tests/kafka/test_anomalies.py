"""The checker of atomicity.py accepts a correct history, and finds each anomaly that is planted in it."""

import pytest
from anomalies import ABORTED, COMMITTED, UNKNOWN, Transaction, anomalies

TRANSACTIONS = [Transaction(writer, [(0, value), (1, value)], outcome) for writer, value, outcome in [
    (1, "a", COMMITTED), (2, "b", COMMITTED), (1, "x", ABORTED), (1, "c", UNKNOWN), (1, "y", UNKNOWN)]]
CORRECT = "abc bac"


def view(text):
    """Each word is a partition, and each letter a record."""
    return {partition: list(enumerate(word)) for partition, word in enumerate(text.split())}


@pytest.mark.parametrize(("final", "reader", "expected"), [
    (CORRECT, CORRECT, set()),
    (CORRECT, "ab b", set()),
    ("abxc baxc", "a b", {"aborted read"}),
    (CORRECT, "abx b", {"aborted read", "divergent read"}),
    ("ac ac", "a a", {"lost write"}),
    ("abc ba", "a b", {"torn transaction"}),
    ("abc ac", "a a", {"torn transaction", "lost write"}),
    ("abbc bac", "a b", {"duplicate"}),
    ("abcz bac", "a b", {"phantom"}),
    ("cba bac", "c b", {"reordering"}),
    (CORRECT, "ac b", {"divergent read"}),
    (CORRECT, "abcy b", {"divergent read"}),
])
def test_planted_anomalies(final, reader, expected):
    assert {kind for kind, _ in anomalies(TRANSACTIONS, view(final), [view(reader)])} == expected
