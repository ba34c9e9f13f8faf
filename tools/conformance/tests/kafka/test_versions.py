"""Every advertised version of every request, checked with a codec that is not ours.

Round N uses version N of each request, or the nearest advertised one. Most requests are sent once to
succeed and once to fail.
"""

import ssl
import struct

import pytest
from brokers import deliver, unique
from claims import claim_ids
from codec import SCHEMAS, Codec, Connection, batch, find, text
from confluent_kafka import KafkaError as Error
from kafka.protocol.old import (
    admin,
    commit,
    list_offsets,
    offset_for_leader_epoch,
    produce,
)
from processes import wait_for

ROUNDS = range(18)
NAMES = {schema["apiKey"]: name for name, schema in SCHEMAS.items()}
# Advertised versions that Java's codec no longer has. Those of Produce are refused, as in Kafka 4.
REMOVED = {"Produce": [0, 1, 2], "ListOffsets": [0], "OffsetCommit": [0, 1], "OffsetFetch": [0],
           "CreateTopics": [0, 1], "DeleteTopics": [0], "OffsetForLeaderEpoch": [0, 1], "DescribeConfigs": [0],
           "DescribeAcls": [0], "CreateAcls": [0], "DeleteAcls": [0], "DescribeLogDirs": [0]}
RETRIED = {Error.COORDINATOR_LOAD_IN_PROGRESS, Error.COORDINATOR_NOT_AVAILABLE}
# librdkafka has no name for this error.
TRANSACTIONAL_ID_NOT_FOUND = 105


@pytest.fixture(scope="module")
def codec():
    with Codec() as process:
        yield process


def errors(response):
    return find(response, "errorCode") + find(response, "partitionErrorCode")


class Round:
    def __init__(self, cluster, codec, number):
        self.cluster, self.codec, self.versions, self.used = cluster, codec, {"ApiVersions": 0}, set()
        self.tls = ssl.create_default_context(cafile=cluster.ca)
        self.connection = Connection(codec, cluster.kafka[1], self.tls)
        for api in self.call("ApiVersions")["apiKeys"]:
            assert api["maxVersion"] in ROUNDS
            self.versions[NAMES[api["apiKey"]]] = min(max(number, api["minVersion"]), api["maxVersion"])
        for api, version in self.versions.items():
            self.versions[api] = version + sum(old >= version for old in REMOVED.get(api, []))
        self.connect(cluster.kafka[1 + number % 3])

    def connect(self, address):
        self.connection = Connection(self.codec, address, self.tls)
        self.call("ApiVersions", clientSoftwareName="test", clientSoftwareVersion="1")
        assert self.call("SaslHandshake", mechanism="PLAIN")["mechanisms"] == ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
        secret = b"\0test\0" + self.cluster.token.read_bytes()
        if self.versions["SaslHandshake"] == 0:
            # The secret follows as a bare frame. SaslAuthenticate needs the next connection.
            self.connection.write_frame(secret)
            assert self.connection.read_frame() == b""
            self.versions["SaslHandshake"] = 1
        else:
            self.call("SaslAuthenticate", authBytes=text(secret))

    def connect_to_coordinator(self, key, key_type=0):
        found = self.call("FindCoordinator", key=key, keyType=key_type, coordinatorKeys=[key])
        self.connect("{}:{}".format(*find(found, "host"), *find(found, "port")))

    def call(self, api, error=0, **values):
        def attempt():
            self.connection.send(api, self.versions[api], **values)
            response = self.connection.receive()
            return RETRIED.isdisjoint(errors(response)) and response

        self.used.add(api)
        response = wait_for(attempt, 30)
        assert {0, *errors(response)} == {0, error}, (api, self.versions[api], response)
        return response


def create_topic(call, topic):
    for error in (0, Error.TOPIC_ALREADY_EXISTS):
        call("CreateTopics", error, topics=[{"name": topic, "numPartitions": 1, "replicationFactor": -1,
                                             "configs": [{"name": "retention.ms", "value": "60000"}]}])
    for error in (0, Error.INVALID_PARTITIONS):
        call("CreatePartitions", error, topics=[{"name": topic, "count": 2, "assignments": None}], timeoutMs=30_000)
    metadata = call("Metadata", topics=[{"name": topic}], includeTopicAuthorizedOperations=True)
    assert find(metadata, "partitionIndex") == [0, 1]
    assert sorted(find(call("DescribeCluster"), "port")) == sorted(find(metadata, "port"))
    call("Metadata", Error.TOPIC_EXCEPTION, topics=[{"name": "not a name"}])

    for api, value in [("AlterConfigs", "3600000"), ("IncrementalAlterConfigs", "7200000")]:
        resource = {"resourceType": 2, "resourceName": topic, "configurationKeys": ["retention.ms"],
                    "configs": [{"name": "retention.ms", "value": value}]}
        call(api, resources=[resource])
        described = call("DescribeConfigs", resources=[resource], includeSynonyms=True)
        assert find(described, "value")[0] == value
        for synonyms in find(described, "synonyms"):
            assert [synonym["name"] for synonym in synonyms] == ["retention.ms", "log.retention.ms"]
        for failing in (api, "DescribeConfigs"):
            call(failing, Error.UNKNOWN_TOPIC_OR_PART, resources=[resource | {"resourceName": "missing"}])


def connect_to_leader(client: Round, topic: str) -> None:
    """Checks on the way that another broker refuses batches, and names the leader."""
    metadata = client.call("Metadata", topics=[{"name": topic}])
    leader = find(metadata, "leaderId")[1]
    client.connect(client.cluster.kafka[leader % 3 + 1])
    data = [{"name": topic, "partitionData": [{"index": 1, "records": batch(b"")}]}]

    def is_redirected() -> bool:
        refusal = client.call("Produce", Error.NOT_LEADER_FOR_PARTITION, acks=-1, topicData=data)
        return client.versions["Produce"] < 10 or find(refusal, "leaderId") == find(refusal, "nodeId") == [leader]

    wait_for(is_redirected, 30)
    client.connect(client.cluster.kafka[leader])


def use_records(call, topic):
    [topic_id] = find(call("DescribeTopicPartitions", topics=[{"name": topic}]), "topicId")

    def at(partition, **values):
        partitions = [{"index": partition, "partition": partition, "partitionIndex": partition, **values}]
        topics = [{"name": topic, "topic": topic, "topicId": topic_id, "partitions": partitions,
                   "partitionData": partitions}]
        return {"topics": topics, "topicData": topics, "timeoutMs": 30_000, "acks": -1, "replicaId": -1}

    assert call("InitProducerId", transactionalId=None)["producerId"] >= 0
    call("InitProducerId", Error.INVALID_REQUEST, transactionalId="", transactionTimeoutMs=60_000)
    for offset, value in enumerate([b"a", b"b", b"c"]):
        assert find(call("Produce", **at(1, records=batch(value))), "baseOffset") == [offset]
    fetched = call("Fetch", maxWaitMs=10_000, minBytes=1, **at(1, fetchOffset=2, partitionMaxBytes=1000))
    assert (find(fetched, "records"), find(fetched, "highWatermark")) == ([["c"]], [3])
    assert find(call("DeleteRecords", **at(1, offset=1)), "lowWatermark") == [1]
    for timestamp, offset in {-5: -1, -4: 1, -2: 1, -1: 3, 77: 1, 78: -1}.items():
        assert find(call("ListOffsets", **at(1, timestamp=timestamp)), "offset") == [offset]
    assert find(call("OffsetForLeaderEpoch", **at(1, leaderEpoch=1)), "endOffset") == [3]
    call("Fetch", Error.OFFSET_OUT_OF_RANGE, **at(1, fetchOffset=9))
    for api, field in {"Produce": "baseOffset", "Fetch": "highWatermark", "ListOffsets": "offset",
                       "DeleteRecords": "lowWatermark", "OffsetForLeaderEpoch": "endOffset"}.items():
        assert find(call(api, Error.UNKNOWN_TOPIC_OR_PART, **at(2, records=batch(b""))), field) == [-1]


def administer(call, topic):
    cursor = None
    for index in (0, 1):
        page = call("DescribeTopicPartitions", topics=[{"name": topic}], responsePartitionLimit=1, cursor=cursor)
        assert find(page["topics"], "partitionIndex") == [index]
        cursor = page["nextCursor"]
    assert cursor is None
    both = [{"topic": topic, "partitions": [0, 1]}]
    assert [size > 0 for size in find(call("DescribeLogDirs", topics=both), "partitionSize")] == [False, True]
    call("ElectLeaders", Error.ELECTION_NOT_NEEDED, topicPartitions=both)
    call("ElectLeaders", Error.UNKNOWN_TOPIC_OR_PART, topicPartitions=[{"topic": topic, "partitions": [2]}])
    quorum = call("DescribeQuorum", topics=[{"topicName": "__cluster_metadata", "partitions": [{}]}])
    assert (find(quorum, "leaderId"), find(quorum, "replicaId")) == (find(page, "leaderId"), [1, 2, 3])
    call("DescribeQuorum", Error.UNKNOWN_TOPIC_OR_PART)
    call("Metadata", Error.UNKNOWN_TOPIC_OR_PART, topics=[{"name": "__consumer_offsets"}])
    rules = call("DescribeAcls", resourceTypeFilter=2, resourceNameFilter=topic, patternTypeFilter=3,
                 principalFilter=None, hostFilter=None, operation=1, permissionType=1)
    assert (set(find(rules, "principal")), find(rules, "operation")) == ({f"User:{topic}"}, [3, 8, 10])
    acl = {"resourceType": 3, "resourceName": topic, "resourcePatternType": 4, "principal": f"User:{topic}",
           "host": "*", "operation": 3, "permissionType": 3}
    call("CreateAcls", creations=[acl])
    call("CreateAcls", Error.INVALID_REQUEST, creations=[acl | {"permissionType": 2}])
    wanted = {"resourceTypeFilter": 3, "resourceNameFilter": topic, "patternTypeFilter": 4, "principalFilter": None,
              "hostFilter": None, "operation": 1, "permissionType": 1}
    assert find(call("DeleteAcls", filters=[wanted]), "principal") == [f"User:{topic}"]
    call("DeleteAcls", Error.INVALID_REQUEST, filters=[wanted | {"resourceTypeFilter": 2, "patternTypeFilter": 3}])


def use_group(call, name, versions):
    member = {"groupId": name, "protocolType": "test", "protocolName": "p"}
    join = {"sessionTimeoutMs": 60_000, "rebalanceTimeoutMs": 60_000,
            "protocols": [{"name": "p", "metadata": text(b"wish")}]}
    if versions["JoinGroup"] >= 4:
        member["memberId"] = call("JoinGroup", Error.MEMBER_ID_REQUIRED, **member, **join)["memberId"]
    joined = call("JoinGroup", **member, **join)
    assert (joined["leader"], find(joined, "metadata")) == (joined["memberId"], [text(b"wish")])
    member |= {"memberId": joined["memberId"], "generationId": joined["generationId"],
               "generationIdOrMemberEpoch": joined["generationId"]}
    share = text(b"share")
    assert call("SyncGroup", **member, assignments=[member | {"assignment": share}])["assignment"] == share
    call("Heartbeat", **member)
    assert find(call("DescribeGroups", groups=[name]), "memberAssignment") == [share]
    assert name in find(call("ListGroups", statesFilter=["Stable"]), "groupId")

    def offsets(*indexes):
        partitions = [{"partitionIndex": index, "committedOffset": 2, "committedMetadata": "m"} for index in indexes]
        topics = [{"name": name, "partitions": partitions, "partitionIndexes": indexes}]
        return {"topics": topics, "groups": [{"groupId": name, "topics": topics}]}

    call("OffsetCommit", **member, **offsets(0, 1))
    assert find(call("OffsetFetch", **member, **offsets(1)), "metadata") == ["m"]
    call("DeleteGroups", Error.NON_EMPTY_GROUP, groupsNames=[name])
    call("LeaveGroup", **member, members=[member])
    for api in ("JoinGroup", "SyncGroup", "Heartbeat", "OffsetCommit", "LeaveGroup"):
        call(api, Error.UNKNOWN_MEMBER_ID, **member, **join, **offsets(0), members=[member])
    call("OffsetDelete", **member, **offsets(0))
    assert find(call("OffsetFetch", **member, **offsets(0, 1)), "committedOffset") == [-1, 2]
    call("DeleteGroups", groupsNames=[name])
    call("OffsetDelete", Error.GROUP_ID_NOT_FOUND, **member, **offsets(0))


def use_consumer_protocol(call, name):
    member = {"groupId": name, "memberId": "m"}
    join = {"rebalanceTimeoutMs": 60_000, "subscribedTopicNames": [name], "topicPartitions": []}
    call("ConsumerGroupDescribe", Error.GROUP_ID_NOT_FOUND, groupIds=[name])
    call("ConsumerGroupHeartbeat", Error.UNSUPPORTED_ASSIGNOR, **member, **join, serverAssignor="sticky")
    joined = call("ConsumerGroupHeartbeat", **member, **join)
    assert find(joined, "partitions") == [[0, 1]]
    described = call("ConsumerGroupDescribe", groupIds=[name])
    assert (find(described, "groupState"), find(described, "partitions")) == (["Stable"], [[0, 1], [0, 1]])
    call("ConsumerGroupHeartbeat", Error.FENCED_MEMBER_EPOCH, **member, memberEpoch=joined["memberEpoch"] + 1)
    call("ConsumerGroupHeartbeat", **member, memberEpoch=-1)


class Transactor:
    """The requests of one producer, whose id, topic and consumer group have the same name."""

    def __init__(self, call, name):
        self.call, self.name = call, name
        self.user = call("InitProducerId", transactionalId=name, transactionTimeoutMs=600_000)

    def send(self, api, error=0, **values):
        user = {"transactionalId": self.name, "producerId": self.user["producerId"],
                "producerEpoch": self.user["producerEpoch"]}
        older = {f"v3AndBelow{field[0].upper()}{field[1:]}": value for field, value in user.items()}
        return self.call(api, error, groupId=self.name, **user, **older, **values)

    def add_partition(self, error=0, index=0):
        self.send("AddPartitionsToTxn", error, v3AndBelowTopics=[{"name": self.name, "partitions": [index]}])

    def produce(self, value, error=0, sequence=0):
        records = batch(value, transactional=True, producer_id=self.user["producerId"],
                        producer_epoch=self.user["producerEpoch"], base_sequence=sequence)
        data = [{"name": self.name, "partitionData": [{"index": 0, "records": records}]}]
        return find(self.send("Produce", error, acks=-1, timeoutMs=30_000, topicData=data), "baseOffset")

    def send_offset(self, offset, error=0):
        self.send("TxnOffsetCommit", error, topics=[{"name": self.name, "partitions": [{"committedOffset": offset}]}])

    def end(self, commits):
        """Sends the request twice, as if the first response had been lost."""
        ended = self.send("EndTxn", committed=commits)
        assert self.send("EndTxn", committed=commits) == ended
        self.user = self.user | ended


def use_transactions(client, name):
    call, versions = client.call, client.versions
    topics = [{"name": name, "topic": name, "partitionIndexes": [0],
               "topicId": find(call("DescribeTopicPartitions", topics=[{"name": name}]), "topicId")[0],
               "partitions": [{"timestamp": -1, "partitionMaxBytes": 1000}]}]

    def committed_offset(error=0):
        request = {"groupId": name, "topics": topics, "requireStable": True}
        return find(call("OffsetFetch", error, groups=[request], **request), "committedOffset")

    def fenced(api, since):
        return Error.PRODUCER_FENCED if versions[api] >= since else Error.INVALID_PRODUCER_EPOCH

    call("InitProducerId", Error.INVALID_TRANSACTION_TIMEOUT, transactionalId=name, transactionTimeoutMs=2**31 - 1)
    call("DescribeTransactions", TRANSACTIONAL_ID_NOT_FOUND, transactionalIds=[name])
    client.connect_to_coordinator(name, key_type=1)
    for offset, commits in enumerate([True, False]):
        producer = Transactor(call, name)
        user = producer.user
        producer.add_partition(Error.UNKNOWN_TOPIC_OR_PART, index=2)
        if versions["Produce"] < 12:
            producer.produce(b"early", Error.INVALID_PRODUCER_EPOCH)
            producer.add_partition()
        assert producer.produce(b"kept" if commits else b"dropped") == [offset]
        if versions["TxnOffsetCommit"] < 5:
            producer.send("AddOffsetsToTxn")
        producer.send_offset(7 + offset)

        if versions["OffsetFetch"] >= 7:
            committed_offset(Error.UNSTABLE_OFFSET_COMMIT)
        if versions["ListOffsets"] >= 2:
            for level, end in enumerate([offset + 1, offset]):
                assert find(call("ListOffsets", replicaId=-1, isolationLevel=level, topics=topics), "offset") == [end]
        assert find(call("DescribeProducers", topics=topics), "currentTxnStartOffset") == [offset]
        [described] = call("DescribeTransactions", transactionalIds=[name])["transactionStates"]
        assert (described["transactionState"], described["topics"]) == ("Ongoing", [{"topic": name, "partitions": [0]}])
        listed = call("ListTransactions", stateFilters=["Ongoing", "Odd"], producerIdFilters=[user["producerId"]])
        assert (find(listed, "transactionalId"), listed["unknownStateFilters"]) == ([name], ["Odd"])

        producer.end(commits)
        assert producer.user["producerEpoch"] == user["producerEpoch"] + (versions["EndTxn"] >= 5)
        assert committed_offset() == [7]
    fetched = call("Fetch", isolationLevel=1, maxWaitMs=10_000, minBytes=1, topics=topics)
    assert (find(fetched, "records"), find(fetched, "lastStableOffset")) == ([["kept"]], [2])
    producer.send("EndTxn", Error.INVALID_TXN_STATE, committed=True)

    Transactor(call, name).add_partition()
    producer.add_partition(fenced("AddPartitionsToTxn", 2))
    producer.send("AddOffsetsToTxn", fenced("AddOffsetsToTxn", 2))
    producer.send("EndTxn", fenced("EndTxn", 2), committed=True)
    producer.send_offset(9, Error.INVALID_PRODUCER_EPOCH)
    producer.produce(b"late", Error.INVALID_PRODUCER_EPOCH, sequence=int(versions["EndTxn"] < 5))
    if versions["InitProducerId"] >= 3:
        producer.send("InitProducerId", fenced("InitProducerId", 4), transactionTimeoutMs=60_000)
    call("DescribeProducers", Error.UNKNOWN_TOPIC_OR_PART, topics=[{"name": name, "partitionIndexes": [2]}])


@pytest.mark.parametrize("number", ROUNDS)
def test_every_version(secure, codec, number):
    client, name = Round(secure, codec, number), unique("versions")
    create_topic(client.call, name)
    connect_to_leader(client, name)
    use_records(client.call, name)
    secure.run("token", "create", name, "--allow=read", f"--log=kafka/{name}/*")
    administer(client.call, name)
    client.connect_to_coordinator(name)
    use_group(client.call, name, client.versions)
    use_consumer_protocol(client.call, name)
    use_transactions(client, secure.topic())
    for error in (0, Error.UNKNOWN_TOPIC_OR_PART):
        client.call("DeleteTopics", error, topicNames=[name], topics=[{"name": name}], timeoutMs=30_000)
    assert client.used == set(client.versions)


def test_a_commit_is_retried_across_the_last_epoch(secure, codec):
    client, name = Round(secure, codec, ROUNDS[-1]), secure.topic()
    client.connect_to_coordinator(name, key_type=1)
    claim_ids(secure, [name] * (2**15 - 3))
    producer, users = Transactor(client.call, name), []
    for offset in range(3):
        users.append((producer.user["producerId"], producer.user["producerEpoch"]))
        assert producer.produce(b"%d" % offset) == [offset]
        producer.end(commits=True)
    first, second = users[0][0], users[2][0]
    assert users == [(first, 2**15 - 3), (first, 2**15 - 2), (second, 0)] and first != second
    assert [message.value() for message in secure.read(name)] == [b"0", b"1", b"2"]


def test_an_id_never_finds_a_later_topic_of_the_same_name(secure, codec):
    call, name = Round(secure, codec, ROUNDS[-1]).call, secure.topic()
    old = [{"topicId": find(call("Metadata", topics=[{"name": name}]), "topicId")[0], "partitions": [{}]}]
    assert find(call("DeleteTopics", topics=old), "name") == [name]
    secure.topic(name=name)
    for api in ("DeleteTopics", "Fetch"):
        call(api, Error.UNKNOWN_TOPIC_ID, topics=old)
    call("DeleteTopics", Error.INVALID_REQUEST, topics=[old[0] | {"name": name}])


def test_a_restarted_static_leader_leads_without_assigning(secure, codec):
    client, name = Round(secure, codec, ROUNDS[-1]), unique("static")
    client.connect_to_coordinator(name)
    member = {"groupId": name, "groupInstanceId": "pod", "protocolType": "test", "sessionTimeoutMs": 60_000,
              "protocols": [{"name": "p", "metadata": text(b"wish")}]}
    for is_restart in (False, True):
        joined = client.call("JoinGroup", **member)
        assert (joined["leader"], joined["skipAssignment"]) == (joined["memberId"], is_restart)
        assert find(joined, "metadata") == [text(b"wish")]
        shares = [] if is_restart else [joined | {"assignment": text(b"share")}]
        assert client.call("SyncGroup", **member | joined, assignments=shares)["assignment"] == text(b"share")


def test_removed_versions_with_the_codec_of_kafka_python(secure, codec):
    def answer(request, response_type):
        request.with_header()
        client.connection.write_frame(request.encode(header=True))
        body = client.connection.read_frame()[4:]
        response = response_type.decode(body)
        assert response.encode() == body
        return [response.get_item(field) for field in response.SCHEMA.names]

    def exchange(request, response_type):
        [(topic, [partition])] = answer(request, response_type)[0]
        assert topic == name
        return partition

    client, name = Round(secure, codec, 1), secure.topic()
    deliver(secure.producer(), name, [{}] * 2)
    client.connect_to_coordinator(name)
    for timestamp, offset in {-2: 0, -1: 2}.items():
        request = list_offsets.ListOffsetsRequest_v0(-1, [(name, [(0, timestamp, 1)])])
        assert exchange(request, list_offsets.ListOffsetsResponse_v0) == (0, 0, [offset])

    request = commit.OffsetCommitRequest_v1(name, -1, "", [(name, [(0, 2, -1, "m")])])
    wait_for(lambda: exchange(request, commit.OffsetCommitResponse_v1) == (0, 0), 30)
    fetched = client.call("OffsetFetch", groupId=name, topics=[{"name": name, "partitionIndexes": [0]}])
    assert (find(fetched, "committedOffset"), find(fetched, "metadata")) == ([2], ["m"])

    request = commit.OffsetCommitRequest_v0(name, [(name, [(0, 1, "n")])])
    assert exchange(request, commit.OffsetCommitResponse_v0) == (0, 0)
    assert exchange(commit.OffsetFetchRequest_v0(name, [(name, [0])]), commit.OffsetFetchResponse_v0) == (0, 1, "n", 0)

    for version in (0, 1):
        request = offset_for_leader_epoch.OffsetForLeaderEpochRequest[version]([(name, [(0, 1)])])
        assert exchange(request, offset_for_leader_epoch.OffsetForLeaderEpochResponse[version])[-1] == 2
        new = unique("old")
        request = admin.CreateTopicsRequest[version]([(new, 1, 1, [], [])], 30_000, *[False] * version)
        assert answer(request, admin.CreateTopicsResponse[version])[0][0][:2] == (new, 0)
        assert answer(admin.DeleteTopicsRequest_v0([new], 30_000), admin.DeleteTopicsResponse_v0) == [[(new, 0)]]
    request = admin.DescribeConfigsRequest_v0([(2, name, ["retention.ms"])])
    assert answer(request, admin.DescribeConfigsResponse_v0)[1][0][-1] == [("retention.ms", "-1", False, True, False)]
    secure.run("token", "create", name, "--allow=read", f"--log=kafka/{name}/*")
    request = admin.DescribeAclsRequest_v0(2, name, None, None, 3, 1)
    assert answer(request, admin.DescribeAclsResponse_v0)[-1] == [(2, name, [(f"User:{name}", "*", 3, 3)])]
    acl = (3, name, f"User:{name}", "*", 3, 3)
    assert answer(admin.CreateAclsRequest_v0([acl]), admin.CreateAclsResponse_v0)[-1] == [(0, None)]
    assert answer(admin.DeleteAclsRequest_v0([acl]), admin.DeleteAclsResponse_v0)[-1] == [(0, None, [(0, None, *acl)])]
    [(_, _, sizes)] = answer(admin.DescribeLogDirsRequest_v0(None), admin.DescribeLogDirsResponse_v0)[1]
    assert name in dict(sizes)

    for version in REMOVED["Produce"]:
        request = produce.ProduceRequest[version](1, 1000, [(name, [(0, b"")])])
        _, code, offset, *_ = exchange(request, produce.ProduceResponse[version])
        assert code != 0 and offset == -1


def test_a_newer_client_learns_the_versions(plain, codec):
    connection = Connection(codec, plain.kafka[1])
    connection.write_frame(struct.pack(">hhihb", 18, 99, 7, 0, 0))
    response = codec.convert(key=18, version=0, id=7, response=text(connection.read_frame()))
    assert response["errorCode"] == Error.UNSUPPORTED_VERSION and 18 in find(response, "apiKey")
