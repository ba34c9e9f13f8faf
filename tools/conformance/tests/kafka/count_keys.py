"""count_keys.py BROKERS TOPIC COUNT: a stream processor that starts without local state, and prints its counts."""

import json
import sys
import tempfile

from quixstreams import Application

brokers, topic, records = sys.argv[1:]
counts = {}


def count(word, state):
    counts[word] = state.get("count", 0) + 1
    state.set("count", counts[word])


app = Application(brokers, consumer_group=topic, auto_offset_reset="earliest", state_dir=tempfile.mkdtemp(),
                  commit_every=50, loglevel="ERROR")
app.dataframe(app.topic(topic, value_deserializer="str")).update(count, stateful=True)
app.run(count=int(records))
print(json.dumps(counts))
