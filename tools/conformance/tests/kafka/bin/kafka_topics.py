"""Stands in for kafka-topics.sh, as far as librdkafka's tests use it."""

import argparse

from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

parser = argparse.ArgumentParser(description=__doc__)
actions = parser.add_mutually_exclusive_group(required=True)
for action in ("--create", "--alter", "--delete"):
    actions.add_argument(action, action="store_true")
parser.add_argument("--bootstrap-server", required=True)
parser.add_argument("--topic", required=True)
parser.add_argument("--partitions", type=int, default=-1)
parser.add_argument("--replication-factor", type=int, default=-1)
parser.add_argument("--config", action="append", default=[])
args = parser.parse_args()

admin = AdminClient({"bootstrap.servers": args.bootstrap_server})
if args.create:
    config = dict(setting.split("=", 1) for setting in args.config)
    results = admin.create_topics([NewTopic(args.topic, args.partitions, args.replication_factor, config=config)])
elif args.alter:
    results = admin.create_partitions([NewPartitions(args.topic, args.partitions)])
else:
    results = admin.delete_topics([args.topic])
results[args.topic].result()
