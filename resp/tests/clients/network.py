"""Two hosts in network namespaces, joined by a link that can lose packets. Needs root."""

import contextlib
import os

from agents import output_of


class Network:
    """The machine's own interfaces and firewall are never touched."""

    ADDRESSES = ("10.77.0.1", "10.77.0.2")

    def __init__(self):
        # The Rust tests remove namespaces of this form once their process has exited.
        self.namespaces = [f"wf{os.getpid()}-0-h{n}" for n in range(len(self.ADDRESSES))]
        self.prefixes = [["ip", "netns", "exec", name] for name in self.namespaces]

    @contextlib.contextmanager
    def create(self):
        """Creates the hosts for the duration of the block."""
        with contextlib.ExitStack() as stack:
            for name in self.namespaces:
                output_of(["ip", "netns", "add", name])
                stack.callback(output_of, ["ip", "netns", "delete", name])
            first, second = self.namespaces
            _ip(first, f"link add eth0 type veth peer name eth0 netns {second}")
            for name, address in zip(self.namespaces, self.ADDRESSES, strict=True):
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

    def dropped_packets(self):
        """Returns the number of packets that the current fault has dropped."""
        rules = self._iptables("--list INPUT 1 --numeric --verbose --exact")
        return sum(int(rule.splitlines()[-1].split()[0]) for rule in rules)

    @contextlib.contextmanager
    def _dropping(self, condition):
        self._iptables(f"--append INPUT --in-interface eth0 {condition} --jump DROP")
        try:
            yield
        finally:
            self._iptables("--flush INPUT")

    def _iptables(self, args):
        return [output_of([*host, "iptables", "--wait", *args.split()]) for host in self.prefixes]


def _ip(namespace, args):
    output_of(["ip", "-n", namespace, *args.split()])
