"""rank_records.py BROKERS ID FOLDER: a stream processor for pipeline.py, which counts each key's records in its state."""

import faulthandler
import sys

from quixstreams import Application
from quixstreams.kafka import Producer

brokers, transactional_id, folder = sys.argv[1:]
send_offsets = Producer.send_offsets_to_transaction


def send_offsets_or_exit(*args, **options):
    """Ends the worker once the call has outlasted its transaction.

    librdkafka 2.12 and 2.16 keep a group's coordinator in a cache even after it was missing from a Metadata response. They
    never connect to it again, and this call then hangs, whatever its timeout.
    """
    faulthandler.dump_traceback_later(20, exit=True)
    try:
        return send_offsets(*args, **options)
    finally:
        faulthandler.cancel_dump_traceback_later()


def rank(value, state):
    count = state.get("count", 0) + 1
    state.set("count", count)
    return f"{value} {count}"


Producer.send_offsets_to_transaction = send_offsets_or_exit
app = Application(brokers, consumer_group="pipeline", auto_offset_reset="earliest", state_dir=folder, loglevel="INFO",
                  processing_guarantee="exactly-once", commit_interval=0.1,
                  consumer_extra_config={"session.timeout.ms": 6000, "heartbeat.interval.ms": 1000},
                  producer_extra_config={"transactional.id": transactional_id, "transaction.timeout.ms": 15_000})
ranked = app.dataframe(app.topic("input", value_deserializer="str")).apply(rank, stateful=True)
ranked.to_topic(app.topic("output", value_serializer="str"), key=str.encode)
app.run()
