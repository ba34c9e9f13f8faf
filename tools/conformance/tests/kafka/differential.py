"""Sends the same seeded requests to Loggos and to Apache Kafka 3.9, and compares the answers.

Any difference that differential.toml does not list fails the check.
"""

import argparse
import json
import random
import re
import sys
import tomllib
from collections import Counter, defaultdict
from contextlib import ExitStack, closing

from apache import Apache
from brokers import HERE, LOGS, Cluster, unique
from codec import Codec
from scenarios import SCENARIOS
from transcript import Transcript, versions

KNOWN = tomllib.loads((HERE / "differential.toml").read_text())["known"]


def differences(ours, theirs, path=""):
    """Yields a line for each field that differs. Different errors make the fields beside them meaningless."""
    if ours == theirs:
        return
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for field in ours | theirs if ours.get("errorCode") == theirs.get("errorCode") else ["errorCode"]:
            yield from differences(ours.get(field, "absent"), theirs.get(field, "absent"), f"{path}.{field}")
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for index, pair in enumerate(zip(ours, theirs, strict=True)):
            yield from differences(*pair, f"{path}.{index}" if len(ours) > 1 else path)
    else:
        yield f"{path}: Loggos {brief(ours)}, Kafka {brief(theirs)}"


def brief(value):
    shown = json.dumps(value)
    return shown if len(shown) < 120 else f"{shown[:100]}... (length {len(value)})"


def play(java, addresses, versions_max, scenario, seed):
    name, answers = unique("differential"), {}
    for side, address in addresses.items():
        with closing(Transcript(java, address, name, versions_max)) as transcript:
            SCENARIOS[scenario](transcript, random.Random(f"{scenario} {seed}"))
        answers[side] = transcript.answers
    LOGS.mkdir(exist_ok=True)
    (LOGS / f"differential-{scenario}-{seed}.json").write_text(json.dumps(answers, indent=1))
    return answers["loggos"], answers["kafka"]


def compare(java, addresses, args):
    """Yields all differences. Requests have the highest version that both sides serve."""
    ours, theirs = (versions(java, address) for address in addresses.values())
    shared = sorted(ours.keys() & theirs.keys())
    for api in shared:
        yield from differences(ours[api], theirs[api], f"versions: {api}")
    versions_max = {api: min(ours[api][1], theirs[api][1]) for api in shared}
    for seed in args.seeds:
        for scenario in args.scenarios:
            ours, theirs = play(java, addresses, versions_max, scenario, seed)
            print(f"seed {seed}, {scenario}: {len(ours)} requests")
            yield from differences(ours, theirs, scenario)


def report(lines):
    """Prints one example of each kind of unknown difference. Returns whether there are any."""
    known, unknown = Counter(), defaultdict(list)
    for line in lines:
        if entry := next((entry for entry in KNOWN if re.fullmatch(entry["pattern"], line)), None):
            known[entry["reason"]] += 1
        else:
            _, field, answers = line.split(": ", 2)
            unknown[re.sub(r"\.\d+", "", field), field.endswith("errorCode") and answers].append(line)
    for entry in KNOWN:
        print(f"known, {known[entry['reason']]} times: {entry['reason']}")
    for kind in unknown.values():
        print(f"UNKNOWN, {len(kind)} like this: {kind[0]}")
    file = LOGS / "differential.txt"
    file.write_text("".join(f"{line}\n" for kind in unknown.values() for line in kind))
    print(f"{len(unknown)} kinds of unknown differences; see {file}, and the answers beside it")
    return bool(unknown)


def main():
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--kafka", metavar="HOST:PORT",
                        help="a disposable broker with default settings and no security. Loggos then uses the host's "
                             "loopback ports 10000 to 10008 (default: start a broker from KAFKA_HOME)")
    parser.add_argument("--seeds", nargs="+", type=int, default=[1])
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=list(SCENARIOS))
    args = parser.parse_args()
    with ExitStack() as stack:
        kafka = args.kafka or stack.enter_context(Apache(nodes=[1])).kafka[1]
        cluster, java = stack.enter_context(Cluster()), stack.enter_context(Codec())
        lines = list(compare(java, {"loggos": cluster.kafka[1], "kafka": kafka}, args))
        cluster.assert_running()
    return report(lines)


if __name__ == "__main__":
    sys.exit(main())
