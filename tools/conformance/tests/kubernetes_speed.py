"""Measures kube-apiserver on three members of Loggos and of etcd, and prints JSON lines."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from kubernetes import Kubernetes
from servers import Etcd, Loggos

PAIRS, OBJECTS, LISTS = 5, 2000, 40


def took_ms(work):
    began = time.perf_counter()
    work()
    return round(1000 * (time.perf_counter() - began), 2)


def create_all(kube, writers):
    with ThreadPoolExecutor(writers) as pool:
        list(pool.map(kube.create, (f"map-{writers}-{number}" for number in range(OBJECTS))))


def list_ms(kube, number):
    """Another kind has changed, so the cache must ask its idle watch for progress."""
    # kube-apiserver asks on a timer of 100 ms. The pauses cover all of its phases.
    time.sleep(0.1 * number / LISTS)
    kube.create(f"other-{number}")
    return took_ms(lambda: kube.get("/api/v1/secrets"))


def measure(kind):
    with kind(3) as store, Kubernetes(store) as kube:
        figures = {
            "consistent_list_ms": median(list_ms(kube, number) for number in range(LISTS)),
            "create_1_writer_ms": took_ms(lambda: create_all(kube, 1)),
            "create_16_writers_ms": took_ms(lambda: create_all(kube, 16)),
        }
    print(json.dumps({"store": kind.__name__, **figures}), flush=True)
    return figures


pairs = [{kind: measure(kind) for kind in [Loggos, Etcd][:: (-1) ** pair]} for pair in range(PAIRS)]
for name in pairs[0][Etcd]:
    ratios = [round(pair[Loggos][name] / pair[Etcd][name], 2) for pair in pairs]
    print(json.dumps({"loggos_over_etcd": name, "median": median(ratios), "min": min(ratios), "max": max(ratios)}))
