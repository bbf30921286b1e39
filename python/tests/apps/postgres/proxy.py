"""A TCP proxy that stands for the address of whichever server is the primary."""

import contextlib
import select
import socket
import socketserver
import threading

from apps.servers import HOST


class _Relay(socketserver.BaseRequestHandler):
    def handle(self):
        target = (HOST, self.server.target_port)
        with contextlib.suppress(OSError), socket.create_connection(target) as upstream:
            other = {self.request: upstream, upstream: self.request}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (ready := select.select(other, [], [])[0][0]).recv(65_536):
                other[ready].sendall(data)


@contextlib.contextmanager
def proxy(port):
    """Yields a server whose `target_port` applies to new connections."""
    with socketserver.ThreadingTCPServer((HOST, 0), _Relay) as server:
        server.target_port, server.daemon_threads = port, True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
