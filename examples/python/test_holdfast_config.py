"""Tests of the client against fake servers: python3 -m unittest"""

import contextlib
import http.server
import io
import json
import os
import queue
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import unittest
import urllib.parse

from holdfast_config import SOCKETS, Config, local_socket

HERE = os.path.dirname(os.path.abspath(__file__))


class Fake(http.server.ThreadingHTTPServer):
    """Serves the key `n`, its last event number. Like a local server, it has a port and a Unix socket."""

    daemon_threads = True
    address_family = socket.AF_UNIX
    server_bind = socketserver.TCPServer.server_bind

    def __init__(self, event, *, age_ms=None, problem=None):
        self.held = socket.create_server(("127.0.0.1", 0))
        self.server_port = self.held.getsockname()[1]
        os.makedirs(SOCKETS, mode=0o755, exist_ok=True)
        path = local_socket("127.0.0.1", self.server_port)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)  # Left by a killed server.
        super().__init__(path, Answer)
        self.event, self.age_ms, self.problem = event, age_ms, problem
        self.moved, self.words = threading.Condition(), queue.Queue()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def server_close(self):
        """Releases the port and removes the socket."""
        super().server_close()
        self.held.close()
        os.unlink(self.server_address)

    def write(self):
        """Appends an event."""
        with self.moved:
            self.event += 1
            self.moved.notify_all()

    def page(self, after, wait):
        """The changes since event `after`; long-polls if `wait` is set."""
        with self.moved:
            if wait:
                self.moved.wait_for(lambda: self.event != after, 5)
            row = {"key": "n", "value": self.event}
            news = {"event": self.event, "epoch": 1, "log": "one", "release": self.event, "values": [row]}
            updates = [] if self.event == after else [news]
            page = {"news": updates, "after": self.event, "epoch": 1, "log": "one"}
            return page if self.age_ms is None else {**page, "age_ms": self.age_ms}


class Answer(http.server.BaseHTTPRequestHandler):
    """Handles one request."""

    def do_GET(self):
        """Responds with a page of updates, or an error."""
        query = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(self.path).query))
        status, body = 401, self.server.problem
        if not body:
            status, body = 200, self.server.page(int(query.get("after", 0)), "wait" in query)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_POST(self):
        """Records a client heartbeat."""
        self.server.words.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *_):
        """Disables request logging."""


class Following(unittest.TestCase):
    """What a program reads while servers fail and recover."""

    def follow(self, *servers):
        """Starts a client. Returns it and a function that waits for an event."""
        updates, moved = [], threading.Condition()

        def on_change(event, _changed, _gone):
            with moved:
                updates.append(event)
                moved.notify_all()
            if event == 1:
                raise KeyError("a fault of the program")

        urls = [server.url for server in servers]
        config = Config(urls, "token", "main", "shop", on_change=on_change)
        self.addCleanup(config.stop)

        def reaches(event):
            with moved:
                self.assertTrue(moved.wait_for(lambda: event in updates, 20), f"{event}: {updates} {config.trouble}")

        config.start()
        return config, reaches

    def test_failing_callback_does_not_stop_updates(self):
        """The exception is printed, and updates continue."""
        server, said = Fake(1), io.StringIO()
        with contextlib.redirect_stderr(said):
            config, reaches = self.follow(server)
            reaches(1)
            server.write()
            reaches(2)
        self.assertIn("a fault of the program", said.getvalue())
        self.assertEqual(config.get("n"), 2)

    def test_values_are_cached_after_stop(self):
        """Values are live only while the client is watching."""
        config, _ = self.follow(Fake(2))
        self.assertTrue(config.wait(20))
        config.stop()
        self.assertEqual(config.source, "cached")
        self.assertGreater(config.age, 0)

    def test_uses_partitioned_server_only_as_last_resort(self):
        """A partitioned server's values are reported as cached, with their age."""
        alone, good = Fake(2, age_ms=60_000), Fake(3)
        config, _ = self.follow(alone)
        self.assertTrue(config.wait(20))
        self.assertEqual((config.get("n"), config.source), (2, "cached"))
        self.assertGreaterEqual(config.age, 60)
        for servers in [alone, good], [good, alone]:
            config, reaches = self.follow(*servers)
            reaches(3)
            self.assertEqual(config.get("n"), 3)

    def test_an_export_is_a_bootstrap_file(self):
        """The metadata in an export is stripped from the values."""
        said = {"motd": {"kind": "text", "value": "hello"}, "key": {"kind": "secret", "value": "x"},
                "own": {"value": 1, "x": 2}}
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(said, file)
            file.flush()
            config = Config(["http://127.0.0.1:1"], "token", "main", "shop", bootstrap=file.name)
        self.assertEqual(config.all(), {"motd": "hello", "key": None, "own": {"value": 1, "x": 2}})

    def test_program_prints_server_errors(self):
        """A wrong token, and an unchecked fingerprint."""
        def run(server):
            program = os.path.join(HERE, "holdfast_config.py")
            command = [sys.executable, "-B", program, "--server", server, "shop"]
            return subprocess.Popen(command, stderr=subprocess.PIPE, text=True)

        server = Fake(1, problem={"detail": "there is no such token", "code": "unauthenticated"})
        with run(server.url) as program:
            line = program.stderr.readline()
            program.kill()
            self.assertEqual(line, f"no updates from {server.url}: there is no such token\n")
        with run("https://10.0.0.1:7070#sha256=" + "ab" * 32) as program:
            self.assertIn("fingerprints in URLs are not supported", program.stderr.read())
        self.assertEqual(program.returncode, 2)

    def test_stopped_program_sends_final_heartbeat(self):
        """The first server is already down."""
        gone, server = Fake(1), Fake(1)
        gone.shutdown()
        gone.server_close()
        path, servers = os.path.join(HERE, "holdfast_config.py"), f"{gone.url},{server.url}"
        command = [sys.executable, "-B", path, "--client-id", "web-1", "--server", servers]
        streams = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with subprocess.Popen([*command, "shop"], **streams) as program:
            try:
                first = server.words.get(timeout=20)
            finally:
                program.terminate()
            self.assertTrue(first["stays"])
            self.assertFalse(server.words.get(timeout=20)["stays"])
        self.assertEqual(program.returncode, 0)


if __name__ == "__main__":
    unittest.main()
