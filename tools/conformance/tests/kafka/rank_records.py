"""rank_records.py BROKERS ID FOLDER: a stream processor for pipeline.py, which counts each key's records in its state."""

import logging
import os
import sys

from quixstreams import Application
from quixstreams.kafka.consumer import BaseConsumer

brokers, transactional_id, folder = sys.argv[1:]


class Worker(Application):
    def _on_lost(self, *_):
        """Quix would keep its transaction open, rejoin the group and commit as a valid member, although another
        worker may have transformed the same records. After this exit, the restart aborts that transaction."""
        print("exiting, because the partitions are lost", flush=True)
        os._exit(1)


def log_results(name):
    """Quix restores its state according to these answers, but does not log them."""
    method = getattr(BaseConsumer, name)

    def logged(self, *args, **kwargs):
        result = method(self, *args, **kwargs)
        logging.getLogger("quixstreams").info("%s%s: %s", name, args, result)
        return result

    setattr(BaseConsumer, name, logged)


def rank(value, state):
    count = state.get("count", 0) + 1
    state.set("count", count)
    return f"{value} {count}"


log_results("committed")
log_results("get_watermark_offsets")
app = Worker(brokers, consumer_group="pipeline", auto_offset_reset="earliest", state_dir=folder, loglevel="INFO",
             processing_guarantee="exactly-once", commit_interval=0.1,
             consumer_extra_config={"session.timeout.ms": 6000, "heartbeat.interval.ms": 1000},
             producer_extra_config={"transactional.id": transactional_id, "transaction.timeout.ms": 15_000})
ranked = app.dataframe(app.topic("input", value_deserializer="str")).apply(rank, stateful=True)
ranked.to_topic(app.topic("output", value_serializer="str"), key=str.encode)
app.run()
