#!/usr/bin/env python3
"""Compares the roster with Serf, using real processes on loopback and default settings.

    tests/peers/serf.py target/release/partisan [NODES] [--starts N]

It needs Linux and Debian's package `serf`. Each system runs in a network namespace of its own, whose
loopback counters give the bytes, IP headers included. A node knows of an event when it prints it.
Each node is an OS process. Its memory is its PSS, which divides shared pages, such as the code, among the processes.
"""

import argparse
import json
import os
import re
import selectors
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

SYSTEMS = ["serf", "pluggable", "hyparview"]
EVENTS = {
    "joined": r"EventMemberJoin: n(\d+)|roster: n(\d+)@\S+ joined",
    "updated": r"EventMemberUpdate: n(\d+)|roster: n(\d+)@\S+ now has",
    "gone": r"EventMember(?:Leave|Failed): n(\d+)|roster: n(\d+)@\S+ (?:left|failed)",
}
SETTLE_SECONDS = 20
IDLE_SECONDS = 30
TIMEOUT_SECONDS = 60


class Cluster:
    def __init__(self, system, partisan, folder):
        self.system, self.partisan, self.folder = system, partisan, folder
        self.outputs = selectors.DefaultSelector()
        self.children = []
        self.nodes = {}
        # For each kind of event and the node that it is about, when each node first printed it.
        self.seen = {}

    def run(self, command, **options):
        self.children.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, **options))
        return self.children[-1]

    def start(self, node):
        address = f"127.0.0.1:{9000 + node}"
        if self.system == "serf":
            command = ["serf", "agent", f"-node=n{node}", f"-bind={address}", self.control(node)]
        else:
            command = [self.partisan, "node", "--roster", f"--manager={self.system}", self.control(node)]
            command += [f"--name=n{node}@127.0.0.1", f"--listen={address}"]
        command += ["--tag=v=0"] + ["--join=127.0.0.1:9000"] * (node > 0)
        self.nodes[node] = self.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.outputs.register(self.nodes[node].stdout, selectors.EVENT_READ, [node, ""])

    def control(self, node):
        return f"-rpc-addr=127.0.0.1:{7000 + node}" if self.system == "serf" else f"--control={self.folder}/{node}"

    def tell(self, node, serf, partisan):
        """Runs a command of the system's command-line client."""
        words = ["serf", serf[0], self.control(node), *serf[1:]]
        if self.system != "serf":
            words = [self.partisan, "ctl", self.control(node), *partisan]
        self.run(words, stdout=subprocess.DEVNULL)

    def read_until(self, is_done, seconds):
        deadline = time.monotonic() + seconds
        while not is_done() and time.monotonic() < deadline:
            for key, _ in self.outputs.select(0.1):
                data = os.read(key.fd, 1 << 16)
                if not data:
                    self.outputs.unregister(key.fileobj)
                *lines, key.data[1] = (key.data[1] + data.decode(errors="replace")).split("\n")
                for kind, pattern in EVENTS.items():
                    for found in re.finditer(pattern, "\n".join(lines)):
                        times = self.seen.setdefault((kind, int(found[found.lastindex])), {})
                        times.setdefault(key.data[0], time.monotonic())

    def time_until_all_know(self, kind, subjects, action):
        """Performs an action, and returns the seconds until the last node has printed its events."""
        self.seen.clear()
        began = time.monotonic()
        action()
        if kind == "gone":
            self.nodes = {node: process for node, process in self.nodes.items() if node not in subjects}

        def times():
            pairs = ((subject, node) for subject in subjects for node in self.nodes if node != subject)
            return [self.seen.get((kind, subject), {}).get(node) for subject, node in pairs]

        self.read_until(lambda: None not in times(), TIMEOUT_SECONDS)
        took = f"over {TIMEOUT_SECONDS}" if None in times() else f"{max(times()) - began:.2f}"
        self.read_until(lambda: False, 2)
        return took

    def form(self, size):
        self.start(0)
        self.read_until(lambda: ("joined", 0) in self.seen, TIMEOUT_SECONDS)
        self.read_until(lambda: False, 1)
        return self.time_until_all_know("joined", range(size), lambda: [self.start(it) for it in range(1, size)])

    def total(self, pattern, field):
        files = (file for node in self.nodes.values() for file in Path(f"/proc/{node.pid}").glob(pattern))
        return sum(int(re.search(field, file.read_text())[1]) for file in files)

    def meters(self):
        """The nanoseconds of CPU time and the bytes so far."""
        sent = int(re.search(r"lo:\s*(\d+)", Path("/proc/net/dev").read_text())[1])
        return self.total("task/*/schedstat", r"^(\d+)"), sent

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for child in self.children:
            child.kill()
            child.wait()


def measure(system, options):
    size = options.nodes
    starts = []
    for start in range(options.starts):
        with tempfile.TemporaryDirectory() as folder, Cluster(system, options.partisan, folder) as cluster:
            starts.append(cluster.form(size))
            if start == options.starts - 1:
                yield "all know all after a start, s", ", ".join(starts)
                yield from measure_idle(cluster, size)
                yield from measure_events(cluster, size)


def measure_idle(cluster, size):
    cluster.read_until(lambda: False, SETTLE_SECONDS)
    before = cluster.meters()
    cluster.read_until(lambda: False, IDLE_SECONDS)
    cpu, sent = ((after - earlier) / IDLE_SECONDS / size for earlier, after in zip(before, cluster.meters()))
    yield "idle CPU of a node, ms per second", f"{cpu / 1e6:.2f}"
    yield "idle bytes of a node per second", f"{sent:.0f}"
    kilobytes = cluster.total("smaps_rollup", r"Pss:\s+(\d+)") / size
    yield "memory of a node (PSS), MB", f"{kilobytes / 1000:.1f}"


def measure_events(cluster, size):
    for name, kind, node, action in [
        ("join", "joined", size, lambda: cluster.start(size)),
        ("tag", "updated", 1, lambda: cluster.tell(1, ["tags", "-set=v=1"], ["tags", "--set=v=1"])),
        ("leave", "gone", 2, lambda: cluster.tell(2, ["leave"], ["retire"])),
        ("crash", "gone", 3, lambda: cluster.nodes[3].kill()),
        ("hang", "gone", 4, lambda: cluster.nodes[4].send_signal(signal.SIGSTOP)),
    ]:
        yield f"all know of a {name}, s", cluster.time_until_all_know(kind, [node], action)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("partisan", help="the `partisan` command")
    parser.add_argument("nodes", nargs="?", type=int, default=10, help="at least 6")
    parser.add_argument("--starts", type=int, default=1, help="how often each cluster is formed")
    parser.add_argument("--inside", choices=SYSTEMS, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.nodes < 6 or options.starts < 1:
        parser.error("use at least 6 nodes and 1 start")

    if options.inside:
        subprocess.run(["ip", "link", "set", "lo", "up", "mtu", "1500"], check=True)
        return print(json.dumps(dict(measure(options.inside, options))))

    command = ["unshare", "--map-root-user", "--net", sys.executable, *sys.argv, "--inside"]
    columns = [json.loads(subprocess.check_output([*command, system])) for system in SYSTEMS]
    print(f"| {options.nodes} nodes | Serf | Full mesh | HyParView |\n|---|---|---|---|")
    for row in columns[0]:
        print(f"| {row} | " + " | ".join(column[row] for column in columns) + " |")


if __name__ == "__main__":
    main()
