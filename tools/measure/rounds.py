"""Runs the rounds of a measurement, and stores their figures and raw output."""

import gzip
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

# Named values. A name that occurs again continues its series.
Figures = Iterable[tuple[str, float]]
# The values of each figure. Values at the same index were measured in the same round.
Series = dict[str, list[float]]


class Results(NamedTuple):
    build: dict[str, Any]
    subjects: dict[str, Series]


def load(folder: Path) -> Results:
    subjects = {of.parent.name: json.loads(of.read_text()) for of in folder.glob("*/figures.json")}
    return Results(json.loads((folder / "build.json").read_text()), subjects)


class Round:
    """One pass over a subject. It records every command with its output."""

    def __init__(self, loggos: Path, number: int, scratch: Path) -> None:
        self.loggos, self.number, self.scratch = loggos, number, scratch
        self.raw: list[Any] = []

    def run(self, line: str) -> str:
        env = os.environ | {"TMPDIR": str(self.scratch.absolute())}
        done = subprocess.run(shlex.split(line), capture_output=True, text=True, env=env, check=False)
        if done.returncode != 0:
            sys.exit(f"`{line}` failed:\n{done.stdout[-1000:]}{done.stderr[-3000:]}")
        self.raw.append({"command": line, "output": done.stdout})
        return done.stdout

    def json_lines(self, line: str) -> list[Any]:
        return [json.loads(text) for text in self.run(line).splitlines() if text.startswith("{")]

    def files(self, pattern: str) -> list[Any]:
        """Reads and records the JSON files that a command has left in the scratch folder."""
        contents = [json.loads(file.read_text()) for file in sorted(self.scratch.glob(pattern))]
        self.raw += contents
        return contents


class Session:
    """The finished rounds of one build."""

    def __init__(self, loggos: str) -> None:
        Path("target").mkdir(exist_ok=True)
        probe = "bench --json --local 1 --duration 0.1 --warmup 0 --preallocate-bytes 0 --data target"
        report = json.loads(subprocess.check_output([loggos, *probe.split()]))
        commit = report["commit"]
        if not commit:
            sys.exit(f"{loggos} does not know its commit; build it in a git checkout")
        self.build = {"commit": commit, "date": time.strftime("%F"), "host": report["host"]}
        self.folder = Path("target/measure", commit)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.check_conditions(Path(loggos), report["host"])
        # The rounds use a copy, so that a build in the meantime does not change them.
        self.loggos = Path(shutil.copy(loggos, self.folder / "loggos"))

    def check_conditions(self, loggos: Path, host: dict[str, Any]) -> None:
        """Builds with other features, profiles or uncommitted changes report the same commit."""
        now = {
            "binary": sha256(loggos.read_bytes()).hexdigest(),
            "subjects.py": sha256(Path(__file__).with_name("subjects.py").read_bytes()).hexdigest(),
            # The usable memory can change with a reboot.
            "machine": host | {"memory_bytes": None},
        }
        file = self.folder / "conditions.json"
        if not self.files("*"):
            file.write_text(json.dumps(now))
        before = json.loads(file.read_text()) if file.exists() else {}
        if changed := [name for name, value in now.items() if before.get(name) != value]:
            sys.exit(
                f"the rounds in {self.folder} were measured with a different {' and '.join(changed)}; "
                "undo the change to resume, or delete that folder to start again"
            )

    def files(self, subject: str) -> list[Path]:
        return sorted(self.folder.glob(f"{subject}-*.json"))

    def done(self, subject: str) -> int:
        return len(self.files(subject))

    def measure(self, subject: str, measure: Callable[[Round], Figures], rounds: int) -> None:
        for number in range(self.done(subject), rounds):
            print(f"{time.strftime('%T')} {subject}, round {number + 1} of {rounds}", flush=True)
            with tempfile.TemporaryDirectory(dir=self.folder) as scratch:
                current = Round(self.loggos, number, self.folder / Path(scratch).name)
                text = json.dumps({"figures": list(measure(current)), "raw": current.raw})
                # The rename ensures that an interrupted round leaves nothing behind.
                file = current.scratch / "round"
                file.write_text(text.replace(f"{Path.cwd()}/", ""))
                file.rename(self.folder / f"{subject}-{number:02}.json")

    def publish(self, results: Path, subjects: Iterable[str]) -> None:
        # Without this file, an interrupted update cannot pass for the results of one build.
        (results / "build.json").unlink(missing_ok=True)
        for subject in subjects:
            rounds = [json.loads(file.read_text()) for file in self.files(subject)]
            series: Series = defaultdict(list)
            for name, value in (figure for of in rounds for figure in of["figures"]):
                series[name].append(round(value, 4))
            lines = ",\n".join(f"{json.dumps(name)}: {values}" for name, values in series.items())
            (results / subject).mkdir(exist_ok=True)
            (results / subject / "figures.json").write_text(f"{{\n{lines}\n}}\n")
            raw = json.dumps([of["raw"] for of in rounds]).encode()
            (results / subject / "raw.json.gz").write_bytes(gzip.compress(raw, mtime=0))
        (results / "build.json").write_text(json.dumps(self.build, indent=1) + "\n")
