"""A proxy before a node, which a scenario may have misbehave."""

import contextlib
import http.client
import socket
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass
class Message:
    method: str
    target: str
    headers: dict
    body: bytes


class Proxy:
    """Passes requests on. A subclass changes `forward`, or `reword` for every text that passes."""

    def __init__(self, port):
        self.port = port
        self.requests = []
        self.streams = []
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def serve(self):
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                headers = {name.lower(): value for name, value in self.headers.items()}
                # The standard library joins slashes at the beginning of `self.path`.
                request = Message(self.command, self.requestline.split()[1], headers, body)
                proxy.requests.append(request)
                with contextlib.suppress(OSError, http.client.HTTPException):
                    if proxy.forward(request, self):
                        return
                self.close_connection = True

            def log_message(self, *_):
                pass

            do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = serve

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.handle_error = lambda *_: None
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True).start()

    def reword(self, text, is_answer):
        return text

    def send(self, request):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)
        headers = {name: self.reword(f"{name}: {value}".encode(), False) for name, value in request.headers.items()}
        headers = {name: line.partition(b": ")[2] for name, line in headers.items() if name != "content-length"}
        target = self.reword(request.target.encode(), False).decode()
        connection.request(request.method, target, self.reword(request.body, False), {**headers, "connection": "close"})
        return connection.getresponse()

    def forward(self, request, client):
        """Answers a request, and returns whether its connection may stay open."""
        with self.send(request) as response:
            lines = [self.reword(f"{name}: {value}".encode(), True) for name, value in response.getheaders()]
            headers = dict(line.decode().split(": ", 1) for line in lines)
            if "event-stream" not in response.getheader("Content-Type", ""):
                return self.answer(client, response.status, headers, self.reword(response.read(), True))
            self.streams.append(client.connection)
            self.answer(client, response.status, headers, None)
            while line := response.readline():
                if not self.relay(line, client):
                    break
            return False

    def relay(self, line, client):
        """Passes a line of a stream on, and returns whether the stream goes on."""
        client.wfile.write(self.reword(line, True))
        return True

    def answer(self, client, status, headers, body):
        client.send_response_only(status)
        for name, value in headers.items():
            if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                client.send_header(name, value)
        client.send_header(*(("Connection", "close") if body is None else ("Content-Length", len(body))))
        client.end_headers()
        client.wfile.write(body or b"")
        return True

    def cut_streams(self):
        while self.streams:
            with contextlib.suppress(OSError):
                self.streams.pop().shutdown(socket.SHUT_RDWR)

    def close(self):
        self.cut_streams()
        self.server.shutdown()
        self.server.server_close()
