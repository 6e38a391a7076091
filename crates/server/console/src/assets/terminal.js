// Connects xterm.js to an exec session. The frames and their flow control are those of crates/model/api/src/exec.
(() => {
  "use strict";
  const WINDOW = 16; // Frames that may be unacknowledged.
  const CHUNK_BYTES = 16 << 10;
  const INPUT_BYTES = 4 << 20; // Input that waits for the shell.
  const PING_MS = 5000;
  const SILENCE_MS = 45000; // The agent sends a frame every ten seconds.
  const KEEP_ALIVE_MS = 60000;
  const SCROLLBACK_LINES = 5000;

  // script.js is leaving the page.
  if (!window.holdfast) return;
  const byId = (id) => document.getElementById(id);
  const box = byId("terminal");
  const { grant, instance } = box.dataset;
  const path = holdfast.inSession(box.dataset.socket);
  // A reload is then a GET, which opens no shell.
  history.replaceState(null, "", location.href);

  byId("shell-live").hidden = false;
  const style = getComputedStyle(box);
  const terminal = new Terminal({
    fontFamily: style.fontFamily,
    fontSize: 13,
    minimumContrastRatio: 4.5,
    scrollback: SCROLLBACK_LINES,
    theme: { background: style.backgroundColor, foreground: style.color },
  });
  const fit = new FitAddon.FitAddon();
  terminal.loadAddon(fit);
  // Output is untrusted: it makes no links (8), and neither reads nor writes the clipboard (52).
  for (const code of [8, 52]) terminal.parser.registerOscHandler(code, () => true);
  terminal.open(box);
  terminal.textarea.setAttribute("aria-describedby", "shell-keys");
  fit.fit();
  new ResizeObserver(() => fit.fit()).observe(box);
  terminal.focus();

  const socket = new WebSocket(location.origin.replace("http", "ws") + path, ["holdfast-exec", grant]);
  socket.binaryType = "arraybuffer";
  let phase = "connecting"; // Then requested, granted, started, ended.
  let credit = WINDOW;
  let input = ""; // One character per byte.
  let isResized = false;
  let sentAt = 0;
  let usedAt = null;
  let silence;

  const show = (tone, word, reason = "") => {
    Object.assign(byId("shell-state").firstChild, { className: `badge ${tone}`, textContent: word });
    byId("shell-reason").textContent = reason.charAt(0).toUpperCase() + reason.slice(1);
  };

  const end = (tone, word, reason) => {
    if (phase === "ended") return;
    phase = "ended";
    socket.close();
    terminal.options.disableStdin = true;
    show(tone, word, reason);
    byId("shell-again").hidden = false;
  };
  const lose = () => end("bad", "disconnected", "The connection to the server was lost, which ends the shell.");
  const LOGGED_OUT = "Your session has ended, or your role has changed. Reload the page.";

  const send = (frame) => {
    if (socket.readyState !== WebSocket.OPEN) return;
    socket.send(frame instanceof Uint8Array ? frame : JSON.stringify(frame));
    sentAt = performance.now();
  };
  const size = () => ({ rows: terminal.rows, columns: terminal.cols });

  const flush = () => {
    for (; phase === "started" && credit > 0 && (isResized || input); credit--) {
      if (isResized) {
        send({ resize: size() });
        isResized = false;
      } else {
        send(Uint8Array.from(`\0${input.slice(0, CHUNK_BYTES)}`, (byte) => byte.charCodeAt(0)));
        input = input.slice(CHUNK_BYTES);
      }
    }
  };

  const enqueue = (bytes) => {
    if (input.length + bytes.length > INPUT_BYTES) {
      return show("warn", "input dropped", `More than ${INPUT_BYTES >> 20} MiB would wait for the shell.`);
    }
    input += bytes;
    flush();
  };
  const encoder = new TextEncoder();
  terminal.onData((text) => enqueue(Array.from(encoder.encode(text), (byte) => String.fromCharCode(byte)).join("")));
  terminal.onBinary(enqueue);
  terminal.onResize(() => {
    isResized = true;
    flush();
  });

  socket.onopen = () => {
    phase = "requested";
    isResized = false;
    send({ request: { instance, action: "shell", terminal: { term: "xterm-256color", size: size() } } });
  };

  const receive = (frame) => {
    if (frame === "ack") {
      credit++;
    } else if (frame.grant) {
      phase = "granted";
    } else if (frame === "started") {
      phase = "started";
      send("ack");
      show("ok", "connected");
    } else if (frame.exit !== undefined) {
      end(frame.exit === 0 ? "idle" : "warn", "ended", `Exit status ${frame.exit}.`);
    } else if (frame.unrunnable) {
      end("bad", "no shell", frame.unrunnable.detail);
    } else if (frame.failed) {
      const { code, detail, hint } = frame.failed;
      end("bad", "failed", code === "unauthenticated" ? LOGGED_OUT : detail + (hint ? `. Next step: ${hint}` : ""));
    }
    flush();
  };

  socket.onmessage = ({ data }) => {
    clearTimeout(silence);
    silence = setTimeout(lose, SILENCE_MS);
    // Output is acknowledged once it is parsed, so a flood slows down its writer and not this page.
    if (typeof data === "string") receive(JSON.parse(data));
    else terminal.write(new Uint8Array(data, 1), () => send("ack"));
    // No timer sends pings, since hidden tabs delay timers. Before its grant the server takes any frame for leaving.
    if (phase !== "requested" && performance.now() - sentAt > PING_MS) send("ping");
  };

  const post = () => fetch(path, { method: "POST", signal: AbortSignal.timeout(SILENCE_MS) });

  // A page cannot read a refused handshake, so the server keeps the reason.
  const refusal = async () => {
    const response = await post();
    if (response.status === 401) return LOGGED_OUT;
    if (!response.ok) return `The server answers with status ${response.status}.`;
    return (await response.text()) || "The WebSocket did not reach the server. A proxy in front of it must pass WebSockets.";
  };
  socket.onclose = async () => {
    if (phase !== "connecting") return lose();
    end("bad", "refused", await refusal().catch(() => "No answer from the server."));
  };

  // Typing keeps the console's session alive. What the terminal answers to output by itself does not.
  const keepAlive = () => {
    if (phase !== "started" || (usedAt && Date.now() - usedAt < KEEP_ALIVE_MS)) return;
    usedAt = Date.now();
    post().catch(() => {});
  };
  for (const type of ["keydown", "paste"]) box.addEventListener(type, keepAlive, true);

  // An escape character in pasted text could end the bracketed paste, and run the rest.
  const paste = (event) => {
    event.preventDefault();
    event.stopPropagation();
    terminal.paste(event.clipboardData.getData("text/plain").replaceAll("\x1b", ""));
  };
  box.addEventListener("paste", paste, true);

  // False leaves a key to the browser.
  terminal.attachCustomKeyEventHandler((event) => {
    const control = event.ctrlKey && !event.altKey && event.key.toLowerCase();
    if (control === "m") {
      event.preventDefault();
      byId("shell-reader").focus();
      return false;
    }
    if (control === "c" && terminal.hasSelection()) {
      // It copies, and the next one interrupts.
      setTimeout(() => terminal.clearSelection());
      return false;
    }
    return phase !== "ended" && !(event.key === "Tab" && event.shiftKey);
  });
  byId("shell-reader").onchange = ({ target }) => (terminal.options.screenReaderMode = target.checked);

  // Ctrl+W deletes a word in a shell, and closes the tab in a browser.
  addEventListener("beforeunload", (event) => phase === "started" && usedAt && event.preventDefault());
})();
