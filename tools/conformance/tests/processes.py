"""Starts the programs of a test, and waits for them."""

import itertools
import os
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

PROGRAM = os.environ["PROGRAM"]
# The tests have a network namespace to themselves.
PORTS = itertools.count(10_000)


def address():
    return f"127.0.0.1:{next(PORTS)}"


def run(*command, check=True, **how):
    words = list(map(str, command))
    done = subprocess.run(words, capture_output=True, text=True, timeout=180, check=False, **how)
    assert not check or done.returncode == 0, done
    return done


def wait_for(look, seconds=120, errors=OSError):
    deadline = time.monotonic() + seconds
    while True:
        try:
            if found := look():
                return found
        except errors as error:
            found = error
        assert time.monotonic() < deadline, found
        time.sleep(0.05)


class Processes(ExitStack):
    """A folder and the processes that use it. A subclass starts them in `launch`."""

    def __enter__(self):
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.push(self.show_logs)
        with ExitStack() as on_failure:
            on_failure.push(self)
            self.launch()
            on_failure.pop_all()
        return self

    def show_logs(self, failure, *_):
        for log in sorted(self.folder.glob("*.log")) if failure else []:
            print(log.name, log.read_text()[-1200:], sep="\n")

    def spawn(self, name, *command, **how):
        with open(self.folder / f"{name}.log", "a") as log:
            process = subprocess.Popen(list(map(str, command)), stdout=log, stderr=log, **how)
        self.callback(lambda: (process.kill(), process.wait()))
        return process
