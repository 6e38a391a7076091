#!/usr/bin/env python3
"""Configuration from Holdfast for Python programs: one file, and nothing but the standard library.

    config = Config(["https://10.0.0.1:7070", "https://10.0.0.2:7070"], token, "main", "shop/prod",
                    cache_dir="/var/cache/shop")
    config.start()
    config.wait()                        # until there are values, wherever they come from
    config.get("db/pool", 8)             # never waits for a server
    config.source, config.age            # "live" | "cached" | "bootstrap", and seconds

It asks one server after the other, resumes at any of them after the last event that it has, and keeps the
last good copy on disk, in the form that other clients of Holdfast keep it in (docs/configuration.md). What
is read goes on to be answered when no server does.

As a program it prints the current values and then each change, a line of JSON each:

    HOLDFAST_TOKEN=... python3 holdfast_config.py --server URL,URL --cache-dir DIR shop/prod
"""

import argparse
import fcntl
import hashlib
import http.client
import json
import os
import random
import signal
import socket
import ssl
import sys
import threading
import time
import traceback
import urllib.error
import urllib.parse
import urllib.request

MAGIC = "holdfast-config 1 "
ANSWER = 10  # Seconds that a first answer may take.
FAREWELL = 2  # Seconds that servers have to hear of the end.
POLL = 35  # Seconds that a long poll may take; a server holds one for 25.
RETRY_MIN, RETRY_MAX = 0.1, 15.0  # Seconds between two tries of a server that fails.
SAY = 20  # Seconds between two words about a release that is still the same.
CONFIRM = 60  # Seconds between two notes on disk that the copy still holds.
LARGEST = 64 << 20  # Bytes of an answer.


SOCKETS = "/run/holdfast/api"  # Of the servers of this machine; only root can make one there.


def local_socket(host, port):
    """Where the server that listens on this loopback address has its socket, in this network namespace."""
    host = {"localhost": "127.0.0.1", "::1": "[::1]"}.get(host, host)
    return f"{SOCKETS}/{os.stat('/proc/thread-self/ns/net').st_ino}-{host}:{port}"


class Local(http.client.HTTPConnection):
    """Goes to a server of this machine by its socket: another program can take a port while a server restarts,
    and would be sent the token."""

    def connect(self):
        """Connects if root made the socket."""
        path = place = local_socket(self.host, self.port)
        while True:
            found = os.lstat(place)
            if found.st_uid != 0 or (place != path and found.st_mode & 0o022):
                raise OSError(f"{place} can be changed by other users than root")
            if place == "/":
                break
            place = os.path.dirname(place)
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(path)


class LocalHandler(urllib.request.HTTPHandler):
    """Has http:// mean a server of this machine."""

    def http_open(self, req):
        """Opens it without a proxy."""
        return self.do_open(Local, req)


def plain(value):
    """A value of a bootstrap file. An export says more of some: {"kind": "text", "value": "one line"}."""
    says_more = isinstance(value, dict) and {"value"} <= value.keys() <= {"kind", "value", "description", "tags"}
    if not says_more:
        return value
    return None if value.get("kind") == "secret" else value["value"]


class Refused(Exception):
    """A server was reached and said no."""

    def __init__(self, problem):
        super().__init__(problem.get("detail") or problem.get("title") or "refused")
        self.code = problem.get("code")


class Config:
    """The values of one namespace. Threads may share it."""

    def __init__(self, servers, token, org, namespace, *, cache_dir=None, bootstrap=None, prefix=None,
                 client=None, on_change=None, on_trouble=None, context=None):
        """`bootstrap`: a JSON file with first values. `on_change(event, changed, gone)` is called with each
        change, `on_trouble(text)` with each new reason why a server tells none. `context`: an ssl.SSLContext,
        for servers that the machine's roots do not know; a fingerprint in a URL is not looked at."""
        self._servers = [server.partition("#")[0].rstrip("/") for server in servers]
        self._token, self._org, self._namespace = token, org, namespace
        self._prefix, self._client = prefix, client
        self._on_change, self._on_trouble = on_change, on_trouble
        https = urllib.request.HTTPSHandler(context=context or ssl.create_default_context())
        proxies = {kind: proxy for kind, proxy in urllib.request.getproxies().items() if kind != "http"}
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler(proxies), LocalHandler, https)
        # What is known is replaced as one and never changed, so readers need no lock.
        self._known = {"log": "", "epoch": 0, "event": 0, "release": 0, "values": {}}
        self._confirmed, self._source, self.trouble = None, None, None
        self._troubles = set()  # Those that were told since a server answered well.
        self._said = None, 0.0
        # What the program says is wrong since the newest release: one that goes out in stages is paused if
        # too many clients are unwell. Only a client with a name, `client`, is heard.
        self.unwell = None
        self._there, self._end, self._thread = threading.Event(), threading.Event(), None
        self._cache, self._lock, self._noted = None, None, 0.0
        if cache_dir:
            os.makedirs(cache_dir, exist_ok=True)
            part = "@" + hashlib.sha256(prefix.encode()).hexdigest()[:16] if prefix else ""
            name = f"{org}.{namespace.replace('/', '.')}{part}.config"
            self._cache = os.path.join(cache_dir, name)
        if not self._load() and bootstrap:
            with open(bootstrap, encoding="utf-8") as file:
                values = {key: {"key": key, "value": plain(value)} for key, value in json.load(file).items()}
            self._known = {**self._known, "values": values}
            self._source = "bootstrap"
            self._there.set()

    # Reading.

    def get(self, key, default=None):
        """The value of a key, at once."""
        row = self._known["values"].get(key)
        return default if row is None else row["value"]

    def all(self):
        """Every value by its key."""
        return {key: row["value"] for key, row in self._known["values"].items()}

    @property
    def event(self):
        """The event that the values reflect."""
        return self._known["event"]

    @property
    def source(self):
        """`live`, `cached`, `bootstrap`, or None while there is nothing."""
        return self._source

    @property
    def age(self):
        """Seconds since a server last confirmed the values; None if none ever did."""
        if self._source == "live":
            return 0.0
        return max(0.0, time.time() - self._confirmed) if self._confirmed else None

    def wait(self, timeout=None):
        """Waits until there are values, wherever they come from. False: there are still none."""
        return self._there.wait(timeout)

    # Keeping up to date.

    def start(self):
        """Follows the servers on a thread of its own."""
        self._thread = threading.Thread(target=self.run, name="holdfast-config", daemon=True)
        self._thread.start()
        return self

    def stop(self):
        """Asks no server any more; what is known can still be read. Servers are told: while a release goes out in
        stages, a client that falls silent without a word is taken to be unwell."""
        self._end.set()
        self._grows_old()
        if self._said[0] is None:
            return
        for server in self._servers:
            try:
                self._ask(server, "clients", FAREWELL, self._word(self._known, stays=False))
                return
            except (OSError, ValueError, http.client.HTTPException, Refused):
                continue

    def run(self):
        """Follows the servers until `stop`."""
        try:
            self._follow()
        finally:
            self._grows_old()

    def _grows_old(self):
        """No server tells of changes any more."""
        self._source = "cached" if self._source == "live" else self._source

    def _follow(self):
        at = random.randrange(len(self._servers))
        failures = [0] * len(self._servers)
        not_before = [0.0] * len(self._servers)
        while not self._end.is_set():
            # The first in turn whose breaker is closed; if all are open, the one that closes first.
            turn = [(at + step) % len(self._servers) for step in range(len(self._servers))]
            now = time.monotonic()
            place = min(turn, key=lambda one: max(not_before[one], now))
            if self._end.wait(max(0.0, not_before[place] - now)):
                return
            try:
                self._take(self._page(self._servers[place], wait=False))
                failures[place] = 0
                at = place
                while not self._end.is_set():
                    self._say(self._servers[place])
                    began = time.monotonic()
                    if not self._take(self._page(self._servers[place], wait=True)):
                        # A server that does not wait is not asked without a pause.
                        self._end.wait(max(0.0, 1 - (time.monotonic() - began)))
            except Exception as error:  # Whatever is wrong with one server, another may answer.
                self._grows_old()
                self.trouble = f"{self._servers[place]}: {error}"
                if self.trouble not in self._troubles:
                    self._troubles.add(self.trouble)
                    self._call(self._on_trouble, self.trouble)
                failures[place] += 1
                wait = min(RETRY_MIN * 2 ** min(failures[place], 16), RETRY_MAX)
                not_before[place] = time.monotonic() + wait * random.uniform(0.5, 1)
                at = (place + 1) % len(self._servers)

    @staticmethod
    def _call(callback, *told):
        """Calls the program back. What goes wrong there is printed, and ends nothing."""
        try:
            if callback:
                callback(*told)
        except Exception:
            traceback.print_exc()

    def _page(self, server, wait):
        query = {"prefix": self._prefix, "client": self._client, "wait": "true" if wait else None}
        if self._known["event"]:
            # A server of another log, or of one that has lost its end, begins with everything again.
            query.update(after=self._known["event"], epoch=self._known["epoch"], log=self._known["log"])
        query = urllib.parse.urlencode({name: value for name, value in query.items() if value is not None})
        page = self._ask(server, f"watch?{query}", POLL if wait else ANSWER)
        if not isinstance(page, dict) or "news" not in page:
            raise ValueError("what answers is no server of Holdfast")
        return page

    def _say(self, server):
        """Says which release this client has: at once when that changes, and now and then."""
        known, now = self._known, time.monotonic()
        if not self._client or (known["release"] == self._said[0] and now - self._said[1] < SAY):
            return
        self._said = known["release"], now
        try:
            self._ask(server, "clients", ANSWER, self._word(known, stays=True))
        except Refused as error:
            print(f"{server} does not hear how this client is: {error}", file=sys.stderr)

    def _word(self, known, stays):
        word = {"client": self._client, "event": known["event"], "release": known["release"], "stays": stays}
        return {**word, "trouble": self.unwell} if self.unwell else word

    def _ask(self, server, what, timeout, word=None):
        place = urllib.parse.quote(self._namespace, safe="")
        url = f"{server}/v1/orgs/{self._org}/config/{place}/{what}"
        headers = {"Accept": "application/json", "Authorization": f"Bearer {self._token}",
                   "Content-Type": "application/json"}
        body = None if word is None else json.dumps(word).encode()
        request = urllib.request.Request(url, data=body, headers=headers)
        try:
            with self._opener.open(request, timeout=timeout) as answer:
                return json.loads(answer.read(LARGEST))
        except urllib.error.HTTPError as error:
            with error:
                body = error.read(LARGEST)
            try:
                problem = json.loads(body)
            except ValueError:
                problem = {"detail": f"status {error.code}"}
            raise Refused(problem) from None

    def _take(self, page):
        """Takes a page in. True if it brought news."""
        known = self._known
        if "age_ms" in page and known["event"] and page.get("log") != known["log"]:
            raise ValueError("it is cut off, and its log may have been given up for the one that is known here")
        told, gone, whole = {}, set(), False
        for news in page["news"]:
            if news.get("deleted"):
                raise ValueError("the namespace was deleted; keeping its last values")
            told.update((row["key"], row) for row in news["values"])
            gone |= set(news.get("gone", []))
            whole = whole or news.get("whole", False)
            if news.get("more"):
                continue  # The next news belong to these.
            parts, (told, gone, whole) = (told, gone, whole), ({}, set(), False)
            known = self._merged(known, news, *parts)
        self._known = known
        age, now = page.get("age_ms"), time.time()
        if age is None:
            self._source, self._confirmed, self.trouble = "live", now, None
            self._troubles.clear()
        else:
            self._source, self._confirmed = "cached", max(self._confirmed or 0, now - age / 1000)
        if page["news"] or self._confirmed - self._noted > CONFIRM:
            self._store()
        self._there.set()
        if age is not None:
            raise ValueError("the server is cut off from the other servers and may be out of date")
        return bool(page["news"])

    def _merged(self, known, news, told, gone, whole):
        """What is known with whole news taken in."""
        log, epoch = news.get("log", known["log"]), news.get("epoch", 0)
        is_other = log != known["log"]
        is_older = not is_other and (epoch, news["event"]) < (known["epoch"], known["event"])
        if (whole and is_older) or (is_other and not whole and known["event"]):
            raise ValueError("the server is behind this client's cached version")
        if not is_older:
            if whole:
                gone |= known["values"].keys() - told.keys()
            before = known["values"]
            values = {key: row for key, row in {**before, **told}.items() if key not in gone}
            known = {"log": log, "epoch": epoch, "event": news["event"], "release": news["release"],
                     "values": values}
            changed = {key: row["value"] for key, row in told.items() if before.get(key) != row}
            gone = sorted(gone & before.keys())
            self._known = known
            if changed or gone:
                self._call(self._on_change, known["event"], changed, gone)
        return known

    # The copy on disk.

    def _load(self):
        if not self._cache:
            return False
        try:
            with open(self._cache, "rb") as file:
                head, _, body = file.read().partition(b"\n")
            if head.decode() != MAGIC + hashlib.sha256(body).hexdigest():
                raise ValueError("checksum mismatch")
            stored = json.loads(body)
            of = (stored["org"], stored["namespace"], stored.get("prefix"))
            if of != (self._org, self._namespace, self._prefix):
                raise ValueError("it is of another namespace")
        except FileNotFoundError:
            return False
        except OSError as error:
            print(f"{self._cache} cannot be read: {error}", file=sys.stderr)
            return False
        except (ValueError, KeyError) as error:
            print(f"{self._cache} is put aside: {error}", file=sys.stderr)
            if self._is_writer():
                os.replace(self._cache, self._cache + ".bad")
            return False
        values = {row["key"]: row for row in stored["values"]}
        self._known = {"log": stored["log"], "epoch": stored.get("epoch", 0), "event": stored["event"],
                       "release": stored["release"], "values": values}
        self._confirmed, self._source = stored["confirmed"] / 1000, "cached"
        self._there.set()
        return True

    def _is_writer(self):
        """Of several programs on one copy one writes it."""
        if self._lock is None:
            lock = open(os.path.splitext(self._cache)[0] + ".lock", "a", encoding="utf-8")
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                self._lock = lock
            except OSError:
                lock.close()
        return self._lock is not None

    def _store(self):
        if not self._cache:
            return
        try:
            if not self._is_writer():
                return
            known = self._known
            stored = {"org": self._org, "namespace": self._namespace, "prefix": self._prefix,
                      "log": known["log"], "epoch": known["epoch"], "event": known["event"],
                      "release": known["release"], "confirmed": int(self._confirmed * 1000),
                      "values": list(known["values"].values())}
            body = json.dumps(stored, separators=(",", ":")).encode()
            new = self._cache + ".new"
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
            with os.fdopen(os.open(new, flags, 0o600), "wb") as file:
                file.write((MAGIC + hashlib.sha256(body).hexdigest() + "\n").encode() + body)
                file.flush()
                os.fsync(file.fileno())
            os.replace(new, self._cache)
            directory = os.open(os.path.dirname(self._cache) or ".", os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
            self._noted = self._confirmed
        except OSError as error:
            print(f"cannot update the configuration cache: {error}", file=sys.stderr)


def main():
    """Prints the current values and then each change."""
    parser = argparse.ArgumentParser(description="Prints configuration as it changes.")
    parser.add_argument("--server", default=os.environ.get("HOLDFAST_SERVER", "http://127.0.0.1:7070"))
    parser.add_argument("--org", default=os.environ.get("HOLDFAST_ORG", "main"))
    parser.add_argument("--cache-dir")
    parser.add_argument("--bootstrap")
    parser.add_argument("--client-id", help="what this client is called while releases go out in stages")
    parser.add_argument("--cafile", help="certificates of servers that the machine's roots do not know")
    parser.add_argument("namespace")
    args = parser.parse_args()

    def say(**line):
        print(json.dumps(line), flush=True)

    if "#" in args.server and not args.cafile:
        parser.error("a fingerprint in a URL is not looked at here: give the certificate of the servers' "
                     "authority with --cafile; it is peer/ca.pem in the data directory of each of them")
    context = ssl.create_default_context(cafile=args.cafile)
    config = Config(args.server.split(","), os.environ.get("HOLDFAST_TOKEN", ""), args.org, args.namespace,
                    cache_dir=args.cache_dir, bootstrap=args.bootstrap, client=args.client_id,
                    context=context,
                    on_trouble=lambda text: print(f"no news from {text}", file=sys.stderr, flush=True),
                    on_change=lambda event, changed, gone: say(event=event, set=changed, gone=gone))
    if config.source:
        say(event=config.event, source=config.source, age=config.age, set=config.all(), gone=[])
    # A signal also stops it cleanly and notifies the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        config.run()
    finally:
        config.stop()


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        pass
