// Keeps the session's CSRF token out of sight, and an open page current: updates ages, loads the page again on events,
// filters long lists, and reports an unreachable server. Only reads are repeated, never forms.
(() => {
  "use strict";
  const { body } = document;
  const lost = document.getElementById("lost");
  const announcement = document.getElementById("announcement");
  const SILENCE = 25000; // The server sends a heartbeat every ten seconds.
  const AGAIN = 2000;
  const APART = 1000; // Between two loads of the page.
  const ACTIVE = 5000; // Between two loads by the timer, after an event or input.
  const LOGIN = 600000; // The longest time that a login takes at a provider.

  // The token is a prefix of every path (session_path.rs). It moves to localStorage, which no other port can read.
  const PREFIX = /^\/s\/[0-9a-f]{32}(?=\/)/;
  const own = location.pathname.match(PREFIX)?.[0] ?? "";
  const plain = (path) => path.replace(PREFIX, "");
  // The answer to a form is the page that the form was on.
  const here = body.dataset.url ?? plain(location.pathname) + location.search;
  const visitor = (page) => page.querySelector(".who")?.dataset.user;
  const org = (page) => page.querySelector(".who")?.dataset.org;
  const storage = (() => {
    try {
      return localStorage;
    } catch {
      return null; // Blocked by the user: the token stays in the address bar.
    }
  })();
  const inSession = (path) => (storage?.getItem("prefix") ?? own) + plain(path);
  const leave = (url) => {
    body.hidden = true;
    location.replace(url);
  };
  const hideToken = (page) => {
    if (!storage || !own) return;
    for (const a of page.querySelectorAll('a[href^="/s/"]')) a.setAttribute("href", plain(a.getAttribute("href")));
  };

  // An app on another port can set the cookie of its own session and link to it. So only the page that follows a login
  // in this tab changes the session.
  const loginTarget = document.querySelector('form[action$="/login"] [name=to]');
  // A visitor returns to the whole link: its fragment reaches no server, and a provider's login may cut its query off.
  if (storage && location.search && loginTarget?.value.startsWith("/visit?")) {
    sessionStorage.setItem("visit", loginTarget.value + location.hash);
  }
  const startLogin = () => storage && sessionStorage.setItem("login", Date.now());
  if (storage && own && !loginTarget && Date.now() - Number(sessionStorage.getItem("login")) < LOGIN) {
    storage.setItem("prefix", own);
    storage.removeItem("user");
  }
  if (storage && (own || loginTarget)) sessionStorage.removeItem("login");
  if (storage && visitor(document)) {
    const query = new URLSearchParams({ to: here, why: "Log in on this page to continue." });
    if (storage.getItem("prefix") !== own) return leave(`/login?${query}&resume`);
    storage.setItem("user", visitor(document));
  }
  if (loginTarget && !own && storage?.getItem("prefix") && new URLSearchParams(location.search).has("resume")) {
    return leave(inSession(loginTarget.value) + location.hash);
  }
  if (storage && own) history.replaceState(null, "", location.origin + here + location.hash);
  const site = document.querySelector("a#site");
  if (site) {
    const saved = storage && sessionStorage.getItem("visit");
    const visit = new URL(saved?.startsWith(here) ? saved : location.href, location.origin);
    const url = new URL(site.href);
    url.searchParams.set("to", visit.searchParams.get("to") ?? "");
    url.hash = location.hash || visit.hash;
    if (saved) sessionStorage.removeItem("visit");
    return leave(url);
  }
  hideToken(document);

  addEventListener("click", (event) => {
    const a = event.target.closest('a[href^="/"]');
    // Attributes, because a link in SVG has other properties.
    const path = a?.getAttribute("href");
    if (!a || PREFIX.test(path)) return;
    if (a.closest("#providers")) startLogin();
    // A new tab finds the token by itself.
    if (a.getAttribute("target") || event.ctrlKey || event.metaKey || event.shiftKey) return;
    a.setAttribute("href", inSession(path));
    setTimeout(() => a.setAttribute("href", path));
  });

  addEventListener("submit", ({ target: form }) => {
    if (loginTarget) startLogin();
    // Open forms stay usable after a new login of the same user.
    if (loginTarget || storage?.getItem("user") === visitor(document)) {
      form.setAttribute("action", inSession(form.getAttribute("action")));
    }
  });

  // Offset of the server's clock.
  let ahead = Number(body.dataset.now || Date.now()) - Date.now();
  const now = () => Date.now() + ahead;

  const span = (ms) => {
    if (ms < 1000) return "less than 1 s";
    if (ms < 120000) return `${Math.floor(ms / 1000)} s`;
    if (ms < 7200000) return `${Math.floor(ms / 60000)} min`;
    if (ms < 172800000) return `${Math.floor(ms / 3600000)} h`;
    return `${Math.floor(ms / 86400000)} d`;
  };

  const ages = () => {
    for (const at of document.querySelectorAll("[data-since]")) {
      const ms = now() - Number(at.dataset.since);
      const age = Math.abs(ms) < 1000 ? "just now" : ms < 0 ? `in ${span(-ms)}` : `${span(ms)} ago`;
      if (at.textContent !== age) at.textContent = age;
    }
    for (const at of document.querySelectorAll("[data-until]")) {
      const ms = Number(at.dataset.until) - now();
      at.textContent = ms > 0 ? span(ms) : "0 s (expired)";
    }
  };
  setInterval(ages, 1000);

  // For the scripts of single pages.
  window.holdfast = { inSession, now };

  // The panel of a toolbar closes with Escape or a click beside it.
  const closePanels = (except) => {
    for (const panel of document.querySelectorAll(".toolbar > details[open]")) panel.open = panel.contains(except);
  };
  addEventListener("click", ({ target }) => closePanels(target));
  addEventListener("keydown", (event) => {
    const { key, target } = event;
    if (key === "Escape") {
      target.closest(".toolbar > details")?.querySelector("summary").focus();
      closePanels(null);
    }
    const isShortcut = key === "/" || (key === "k" && (event.ctrlKey || event.metaKey));
    if (!isShortcut || target.closest("input, textarea, select")) return;
    event.preventDefault();
    document.getElementById("q")?.select();
  });

  // A part with many rows gets a filter. It is outside of the part, so a renewal keeps its text and focus.
  const FILTERED_FROM = 21; // Rows.
  const filters = new Map();
  const filterKey = (part) => `${here.split("?")[0]}#${part.id}`;
  // Only the page before is remembered: enough for sorting and paging.
  const earlier = new URLSearchParams(storage ? (sessionStorage.getItem("filters") ?? "") : "");
  addEventListener("pagehide", () => {
    const texts = [...filters].map(([part, [input]]) => [filterKey(part), input.value]);
    if (storage) sessionStorage.setItem("filters", new URLSearchParams(texts));
  });

  const addFilter = (part, name) => {
    const box = Object.assign(document.createElement("p"), { className: "filter" });
    box.innerHTML = '<label>Filter <input autocomplete="off" spellcheck="false"></label><span class="note" role="status"></span>';
    const input = box.querySelector("input");
    const value = earlier.get(filterKey(part)) ?? "";
    Object.assign(input, { id: `${part.id}-filter`, placeholder: name, ariaLabel: `Filter ${name}`, value, oninput: filter });
    (part.closest(".columns") ?? part).before(box);
    filters.set(part, [input, box.lastChild]);
  };

  const filter = () => {
    for (const part of document.querySelectorAll("[data-renewed][id]")) {
      const rows = [...part.querySelectorAll(".hosts > .card, .list tbody > tr:not(tr tr, .hosts ~ * tr)")];
      if (!filters.has(part)) {
        if (rows.length < (earlier.get(filterKey(part)) ? 1 : FILTERED_FROM)) continue;
        addFilter(part, (rows[0].closest("table")?.caption ?? document.querySelector("h1")).textContent);
      }
      const [input, status] = filters.get(part);
      const words = input.value.toLowerCase().match(/\S+/g) ?? [];
      const lacks = (text) => words.some((word) => !text.includes(word));
      const text = (row) => [...row.children].map((cell) => cell.textContent).join(" ").toLowerCase();
      const shown = rows.filter((row) => !row.toggleAttribute("data-filtered", words.length > 0 && lacks(text(row))));
      const others = document.querySelector('main a[href*="cursor="]') ? " Other pages may have more." : "";
      const count = words.length ? `${shown.length} of ${rows.length} on this page.${others}` : "";
      if (status.textContent !== count) status.textContent = count;
    }
  };
  addEventListener("renewed", filter);
  filter();

  if (!body.dataset.live || !window.EventSource) return;

  let since = null; // Since when the server is unreachable.
  let heard = Date.now();
  let loaded = Date.now();
  let active = Date.now(); // The last event or input.
  let stream = null;
  let ended = false;

  const say = (why, link) => {
    if (lost.dataset.why === why) return;
    lost.dataset.why = why;
    lost.textContent = why;
    if (link) {
      const a = document.createElement("a");
      a.href = `/login?to=${encodeURIComponent(here)}`;
      a.textContent = "Log in again";
      // Keeps input of open forms.
      a.onclick = () => (a.target = document.querySelector(".act[open]") ? "_blank" : "");
      lost.append(" ", a);
    }
  };

  const silent = (why) => {
    since = since || new Date(heard + ahead);
    const at = since.toISOString().slice(11, 19);
    say(`${why} since ${at} UTC. The data on this page is old.`);
  };

  const found = () => {
    heard = loaded = Date.now();
    if (since) announcement.textContent = "The server is reachable again.";
    since = null;
    ended = false;
    delete lost.dataset.why;
    lost.textContent = "";
  };

  const over = () => {
    ended = true;
    drop();
    say("Your session has ended. The data on this page is old.", true);
  };

  // Forms have new request ids each time, and ages and filters are updated here.
  const content = (part) => part.innerHTML.replace(/(?<=name="request_id" value=")[^"]*|(?<=>)[^<>]*(?=<\/time>)| data-filtered=""/g, "");
  const isEdited = (part) =>
    [...part.querySelectorAll("input, textarea")].some((it) => it.value !== it.defaultValue) ||
    part.querySelector("option[selected]:not(:checked)");

  // Replaces the parts that have changed, except open and edited ones, and keeps the focus.
  const renew = (next) => {
    const kept = document.activeElement;
    const sign = kept && (kept.getAttribute("href") || kept.id);
    for (const old of document.querySelectorAll("[data-renewed][id]")) {
      const fresh = next.getElementById(old.id);
      if (!fresh || old.querySelector("details[open]") || isEdited(old) || content(old) === content(fresh)) continue;
      // A click is lost if its target is replaced between press and release.
      if (old.matches(":active")) {
        soon();
        continue;
      }
      const had = old.contains(kept);
      old.replaceChildren(...document.importNode(fresh, true).childNodes);
      for (const name of Object.keys(fresh.dataset)) old.dataset[name] = fresh.dataset[name];
      if (had && sign) {
        const again = [...old.querySelectorAll("a, [id], [tabindex]")];
        (again.find((one) => (one.getAttribute("href") || one.id) === sign) || old.querySelector("[tabindex]") || document.getElementById("main")).focus({ preventScroll: true });
      }
    }
    body.dataset.live = next.body.dataset.live || body.dataset.live;
    body.dataset.now = next.body.dataset.now;
    ahead = Number(next.body.dataset.now) - Date.now();
    ages();
    dispatchEvent(new Event("renewed"));
  };

  // All tabs of a session have one org. Input, and a secret that is shown only once, are not loaded away.
  const switched = (to) => {
    ended = true;
    drop();
    say(`Another tab has switched to the org ${to}. This page shows old data of ${org(document)} until you switch back.`);
    const hasInput = [...document.querySelectorAll("main form[method=post]")].some(isEdited);
    if (!hasInput && !document.querySelector(".secret")) location.replace(inSession(here));
  };

  const read = async () => {
    const answer = await fetch(inSession(here), {
      // Automatic reads do not keep the session alive.
      headers: { accept: "text/html", "holdfast-unattended": "true" },
      cache: "no-store",
      redirect: "manual",
      signal: AbortSignal.timeout(10000),
    });
    if (answer.type === "opaqueredirect" || answer.status === 401) return over();
    const next = new DOMParser().parseFromString(await answer.text(), "text/html");
    // Before the status: the other org may lack this page.
    if (visitor(next) === visitor(document) && org(next) !== org(document)) return switched(org(next));
    if (!answer.ok) throw Object.assign(new Error("the page cannot be read"), { status: answer.status });
    if (visitor(next) !== visitor(document)) return over();
    hideToken(next);
    renew(next);
    found();
  };

  const failed = (error) => {
    const why = error.status ? `The server answers ${error.status} instead of this page` : "No answer from the server";
    // From now on the page itself is polled.
    drop();
    silent(why);
  };

  let waits = false;
  let wanted = false;
  const soon = () => {
    if (ended) return;
    if (waits) {
      wanted = true;
      return;
    }
    waits = true;
    setTimeout(async () => {
      await read().catch(failed);
      waits = false;
      if (wanted && !since) {
        wanted = false;
        soon();
      }
    }, APART);
  };

  const open = () => {
    if (document.hidden) return;
    active = Date.now();
    stream = new EventSource(inSession(body.dataset.live));
    stream.onopen = () => (heard = Date.now());
    stream.onmessage = () => {
      heard = active = Date.now();
      soon();
    };
    stream.addEventListener("pulse", () => (heard = Date.now()));
    // The next poll shows whether only the stream is gone.
    stream.onerror = drop;
  };

  const drop = () => {
    if (stream) stream.close();
    stream = null;
  };

  // Without a stream, polls the page and opens a new stream.
  let looks = false;
  const look = async () => {
    if (ended || looks || document.hidden) return;
    if (stream && Date.now() - heard > SILENCE) drop();
    if (stream) return;
    looks = true;
    try {
      await read();
      if (!ended && !stream) open();
    } catch (error) {
      failed(error);
    }
    looks = false;
  };
  setInterval(look, AGAIN);

  // A hidden tab gives up its stream: browsers have only six connections per server. Meanwhile the user may log in
  // again in another tab.
  const retry = () => {
    drop();
    if (document.hidden) return;
    ended = false;
    look();
  };
  document.addEventListener("visibilitychange", retry);
  addEventListener("storage", retry);

  // Without a stream, check server and session first: otherwise the input could be lost.
  let checked = false;
  addEventListener("submit", async (event) => {
    const { target: form, submitter } = event;
    // The Back button can restore this page with a used request id, with which its form would do nothing.
    if (form.method === "post") window.onpageshow = ({ persisted }) => persisted && location.reload();
    if (stream || checked || form.method !== "post") return;
    event.preventDefault();
    const answers = (error) => {
      failed(error);
      return error.status !== undefined;
    };
    if (await read().then(() => !ended, answers)) {
      checked = true;
      form.requestSubmit(submitter);
      checked = false;
      return;
    }
    announcement.textContent = "The form was not sent. Your input is still here.";
    lost.scrollIntoView();
  });

  // Figures change without events. While nothing happens, the pause between two loads doubles up to `data-every`.
  const tick = () => {
    const pause = Math.min(Math.max(loaded - active, ACTIVE), Number(body.dataset.every) * 1000);
    if (stream && !waits && Date.now() - loaded >= pause - APART) soon();
  };
  if (body.dataset.every) setInterval(tick, 500);
  for (const input of ["pointermove", "keydown", "scroll"]) addEventListener(input, () => (active = Date.now()));
  addEventListener("pagehide", drop);
  open();
})();
