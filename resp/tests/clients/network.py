"""Hosts in network namespaces, joined by a bridge that can lose packets. Needs root."""

import contextlib
import os

from agents import output_of


class Network:
    """The machine's own interfaces and firewall are never touched."""

    def __init__(self, hosts=2):
        self.addresses = [f"10.77.0.{n + 1}" for n in range(hosts)]
        # The Rust tests remove namespaces of this form once their process has exited.
        self.namespaces = [f"wf{os.getpid()}-0-h{n}" for n in range(hosts)]
        self.prefixes = [["ip", "netns", "exec", name] for name in self.namespaces]

    @contextlib.contextmanager
    def create(self):
        """Creates the hosts for the duration of the block."""
        with contextlib.ExitStack() as stack:
            for name in self.namespaces:
                output_of(["ip", "netns", "add", name])
                stack.callback(output_of, ["ip", "netns", "delete", name])
            # The first host's interface is the bridge.
            first, *others = self.namespaces
            _ip(first, "link add eth0 type bridge")
            for n, other in enumerate(others):
                _ip(first, f"link add port{n} type veth peer name eth0 netns {other}")
                _ip(first, f"link set port{n} master eth0 up")
            for name, address in zip(self.namespaces, self.addresses, strict=True):
                _ip(name, f"address add {address}/24 dev eth0")
                _ip(name, "link set eth0 up")
                _ip(name, "link set lo up")
            yield self

    def loss(self, probability):
        """Drops each packet between the hosts with `probability`, during the block."""
        return self._dropping(f"-m statistic --mode random --probability {probability}")

    def partition(self):
        """Drops every packet between the hosts, during the block."""
        return self._dropping("")

    def isolate(self, host):
        """Drops every packet from or to one host, during the block."""
        address = self.addresses[host]
        return self._dropping(f"--source {address}", f"--destination {address}")

    def dropped_packets(self):
        """Returns the number of packets that the current fault has dropped."""
        rules = self._iptables("--list INPUT 1 --numeric --verbose --exact")
        return sum(int(rule.splitlines()[-1].split()[0]) for rule in rules)

    @contextlib.contextmanager
    def _dropping(self, *conditions):
        for condition in conditions:
            self._iptables(f"--append INPUT --in-interface eth0 {condition} --jump DROP")
        try:
            yield
        finally:
            self._iptables("--flush INPUT")

    def _iptables(self, args):
        return [output_of([*host, "iptables", "--wait", *args.split()]) for host in self.prefixes]


def _ip(namespace, args):
    output_of(["ip", "-n", namespace, *args.split()])
