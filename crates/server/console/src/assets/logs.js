// Follows and filters the log of a page. Each stream begins with all lines of the view, so a new one neither repeats nor
// loses lines.
(() => {
  "use strict";
  const part = (name) => document.getElementById(`log-${name}`);
  const [form, view, list, notes, state, pause] = ["form", "view", "lines", "notes", "state", "pause"].map(part);
  if (!form || !window.holdfast) return;
  const LINES = Number(list.dataset.max);
  const SILENCE = 25000; // The server sends a message every few seconds.
  const TYPING = 400;
  const RETRY_MIN = 1000;
  const RETRY_MAX = 15000;
  // The lines around a moment, or of a past period, are loaded again only for another filter.
  const around = part("later") && state.textContent;

  let request = null;
  let timer = null;
  let retry = RETRY_MIN;
  let isDue = !around; // Whether a stream is needed.
  let status = around ? [around, "idle"] : ["Connecting", "idle"];
  let pending = []; // Lines that wait during a pause.
  let isHeld = false; // Paused by the button; scrolling up pauses too.
  let replaces = false;
  let lastNotes = null;

  const at = (row) => Number(row.dataset.at);
  const query = () => new URLSearchParams([...new FormData(form)].filter(([, value]) => value));
  // The view is a reversed column: it is at 0 at its end.
  const isPaused = () => !around && (isHeld || view.scrollTop < -8);

  const center = () => {
    const row = document.getElementById("moment");
    if (row) view.scrollTop += row.getBoundingClientRect().top - view.getBoundingClientRect().top - view.clientHeight / 2;
  };

  const insert = () => {
    if (replaces) {
      // The same lines stay, with their selection and focus.
      if (pending.map((row) => row.textContent).join("") !== list.textContent) list.replaceChildren(...pending);
      for (const row of list.children) row.hidden = false;
      center();
    } else {
      for (const row of pending) {
        let before = list.lastElementChild;
        while (before && at(before) > at(row)) before = before.previousElementSibling;
        list.insertBefore(row, before ? before.nextSibling : list.firstChild);
      }
    }
    [pending, replaces] = [[], false];
    while (list.childElementCount > LINES) list.firstChild.remove();
    if (!list.firstChild) return;
    part("earlier").value = at(list.firstChild);
    if (around) part("later").value = at(list.lastChild) + 1;
  };

  const draw = () => {
    if (!isPaused() && (replaces || pending.length)) insert();
    const [word, tone] = isPaused() && status[1] === "ok" ? ["Paused", "busy"] : status;
    if (state.textContent !== word) state.textContent = word;
    state.className = `badge ${tone}`;
    const label = isPaused() ? "Resume" : "Pause";
    if (pause.textContent !== label) pause.textContent = label;
  };

  const report = (word, tone) => {
    status = [word, tone];
    draw();
  };

  const receive = (message, isFirst) => {
    const rows = document.createElement("template");
    rows.innerHTML = message.lines;
    pending = [...(isFirst ? [] : pending), ...rows.content.children].sort((a, b) => at(a) - at(b)).slice(-LINES);
    replaces ||= isFirst;
    if (message.notes !== lastNotes) notes.innerHTML = lastNotes = message.notes;
    if (!isFirst) retry = RETRY_MIN;
    isDue = !around;
    if (around) report(around, "idle");
    else if (message.live) report("Live", "ok");
    else report("Nothing is running", "idle");
  };

  const close = () => {
    clearTimeout(timer);
    request?.abort();
    request = null;
  };

  // Returns the status of the response, once its body has ended.
  const read = async (own) => {
    const watch = () => {
      clearTimeout(timer);
      timer = setTimeout(() => own.abort(), SILENCE);
    };
    watch();
    const path = window.holdfast.inSession(form.getAttribute("action").split("#")[0]);
    const headers = { accept: "text/event-stream", "holdfast-unattended": "true" };
    const response = await fetch(`${path}?follow=true&${query()}`, { headers, cache: "no-store", signal: own.signal });
    if (!response.ok) return response.status;
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", count = 0; ; ) {
      const { value, done } = await reader.read();
      if (done || own !== request) return response.status;
      watch();
      const messages = (rest + value).split("\n\n");
      rest = messages.pop();
      for (const message of messages) receive(JSON.parse(message.slice("data: ".length)), count++ === 0);
    }
  };

  const open = async () => {
    close();
    // A browser has only six connections for all tabs of a server.
    if (document.hidden || !isDue) return;
    const own = (request = new AbortController());
    const code = await read(own).catch(() => 0);
    if (own !== request) return;
    close();
    if (!isDue) return;
    if (code === 401) return report("Stopped: your session has ended", "warn");
    if (code === 403 || code === 404) return report("Stopped: the log is no longer available to you", "warn");
    report(code > 200 ? `The server answers ${code}: retrying` : "Connection lost: retrying", "warn");
    timer = setTimeout(open, retry);
    retry = Math.min(retry * 2, RETRY_MAX);
  };

  // The lines on the page are filtered at once; the server then searches further back.
  form.addEventListener("input", () => {
    close();
    const text = part("filter").value.toLowerCase();
    for (const row of list.children) row.hidden = !row.lastChild.textContent.toLowerCase().includes(text);
    [pending, replaces, isDue, isHeld] = [[], false, true, false];
    if (!around) view.scrollTop = 0;
    report("Searching", "busy");
    timer = setTimeout(() => {
      history.replaceState(null, "", `?${query()}`);
      open();
    }, TYPING);
  });

  pause.addEventListener("click", () => {
    isHeld = !isPaused();
    view.scrollTop = 0;
    draw();
  });
  view.addEventListener("scroll", draw);
  document.addEventListener("visibilitychange", open);
  // The user may have logged in again in another tab.
  addEventListener("storage", () => request || open());
  addEventListener("pagehide", close);
  part("apply").hidden = true;
  pause.hidden = Boolean(around);
  center();
  draw();
  open();
})();
