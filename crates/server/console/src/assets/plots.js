// Draws the graphs of pages/graphs.rs with uPlot. An update of the page replaces their cards: each plot then moves into
// its new card and gets the new data, before the browser paints.
(() => {
  "use strict";
  const root = document.getElementById("graphs");
  if (!root) return;
  const FONT = `11px ${getComputedStyle(root).fontFamily}`;
  const POINTS_MIN = 24;
  const TICKS_S = [60, 120, 300, 600, 900, 1800, 3600, 7200, 14400, 21600, 43200, 86400, 172800, 259200, 604800];
  const SIZES = ["B", "KiB", "MiB", "GiB", "TiB"];
  const POWERS_OF_TWO = Array.from({ length: 60 }, (_, power) => 2 ** power);
  let views = new Map();
  let set = null;
  let first = 0; // The point at which the time axes begin.

  const digits = (value) => (value >= 100 ? Math.round(value) : Number(value.toPrecision(3)));
  // For each unit: its format, and the top of an axis that has only zeros.
  const UNITS = {
    bytes: [(value) => {
      const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
      return `${digits(value / 1024 ** power)} ${SIZES[power]}`;
    }, 1024],
    cores: [(value) => `${digits(value * 100)}%`, 0.01],
    per_second: [(value) => `${digits(value)}/s`, 1],
    seconds: [(value) => (value < 1 ? `${digits(value * 1000)} ms` : `${digits(value)} s`), 0.001],
  };
  const clock = (seconds, parts) => new Date(seconds * 1000).toLocaleString("en-GB", parts);
  const TIME = { hour: "2-digit", minute: "2-digit" };
  const DAY = { weekday: "short", day: "numeric" };

  // The tokens use light-dark(), which only a computed colour resolves.
  const probe = root.parentNode.appendChild(Object.assign(document.createElement("span"), { hidden: true }));
  const token = (name) => {
    probe.style.color = `var(--${name})`;
    return getComputedStyle(probe).color;
  };
  const faint = (colour) => colour.replace(/^rgb\((.*)\)$/, "rgba($1, 0.1)");

  // A point between two gaps has no line.
  const isolated = ({ data }, series) => {
    const values = data[series];
    return [...values.keys()].filter((at) => values[at] !== null && values[at - 1] == null && values[at + 1] == null);
  };

  // Newest first, so that it keeps its label where they are crowded.
  const drawDeploys = (plot) => {
    const { ctx, bbox } = plot;
    const ratio = uPlot.pxRatio;
    const [quiet, red] = [token("quiet"), token("red")];
    let free = Infinity;
    ctx.save();
    ctx.setLineDash([]);
    Object.assign(ctx, { font: FONT.replace("11", 11 * ratio), textAlign: "left", textBaseline: "bottom", lineWidth: ratio });
    for (const { at, release, is_failed } of [...set.deploys].reverse()) {
      const x = Math.round(Math.min(plot.valToPos(at / 1000, "x", true), bbox.left + bbox.width));
      if (x < bbox.left) continue;
      ctx.strokeStyle = ctx.fillStyle = is_failed ? red : quiet;
      ctx.beginPath();
      ctx.moveTo(x, bbox.top);
      ctx.lineTo(x, bbox.top + bbox.height);
      ctx.stroke();
      const label = `${release ? `release ${release}` : "deploy"}${is_failed ? " failed" : ""}`;
      const { width } = ctx.measureText(label);
      const left = Math.min(x - width / 2, ctx.canvas.width - width);
      if (left + width > free) continue;
      ctx.fillText(label, left, bbox.top - 2 * ratio);
      free = left - 8 * ratio;
    }
    ctx.restore();
  };

  // The legend shows the values under the pointer, and otherwise the current ones.
  const showCursor = ({ card, graph, current }, { cursor: { idx }, data }) => {
    const isAway = idx == null;
    const seconds = set.step_ms < 60000 ? { second: "2-digit" } : DAY;
    card.querySelector("[data-time]").textContent = isAway ? "" : clock(data[0][idx], { ...TIME, ...seconds });
    card.querySelectorAll("strong").forEach((text, line) => {
      const value = graph.lines[line].values[idx];
      text.textContent = isAway ? current[line] : value === null ? "–" : UNITS[graph.unit][0](value);
    });
  };

  const options = (view) => {
    const { unit, lines } = view.graph;
    const [format, least] = UNITS[unit];
    const colour = (line) => () => getComputedStyle(view.card.querySelectorAll(".swatch")[line]).color;
    const axis = { font: FONT, stroke: () => token("quiet"), ticks: { show: false } };
    const series = lines.flatMap((_, line) => [
      {
        stroke: colour(line),
        fill: () => (lines.length === 1 ? faint(colour(line)()) : null),
        width: 1.5,
        points: { show: false, filter: isolated, size: 5, fill: colour(line) },
      },
      { stroke: colour(line), width: 1, dash: [4, 4].map((px) => px * uPlot.pxRatio), points: { show: false } },
    ]);
    // Midnight shows its day, so that the times between two can be told apart.
    const times = (plot, ticks, index, space, step) => ticks.map((at) => clock(at, step >= 86400 || clock(at, TIME) === "00:00" ? DAY : TIME));
    return {
      ...view.size,
      padding: [18, 14, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
      // From the data, because redraw() passes the last result as the minimum and maximum.
      scales: { x: { range: ({ data: [times] }) => [times[first], times.at(-1)] }, y: { range: (plot, min, max) => [0, max > 0 ? max * 1.1 : least] } },
      axes: [
        { ...axis, size: 24, space: 60, grid: { show: false }, values: times, incrs: TICKS_S },
        { ...axis, size: 62, grid: { stroke: () => token("line"), width: 1 }, values: (plot, ticks) => ticks.map(format), ...(unit === "bytes" && { incrs: POWERS_OF_TWO }) },
      ],
      series: [{}, ...series],
      hooks: { draw: [drawDeploys], setCursor: [(plot) => showCursor(view, plot)] },
    };
  };

  const update = () => {
    set = JSON.parse(root.dataset.graphs || "null");
    const [before, cards] = [views, root.querySelectorAll("[data-graph]")];
    views = new Map();
    // A new app has only the end of the range.
    const begins = ({ values }) => Math.min(values.length - POINTS_MIN, values.findIndex((value) => value !== null) - 2);
    first = Math.max(0, Math.min(...(set?.graphs ?? []).flatMap(({ lines }) => lines.map(begins))));
    set?.graphs.forEach((graph, index) => {
      const [card, { lines }] = [cards[index], graph];
      const box = card?.querySelector(".plot");
      if (!box) return;
      const key = JSON.stringify([graph.route, graph.title, lines.length]);
      const view = before.get(key) ?? {};
      before.delete(key);
      views.set(key, view);
      if (view.card !== card) view.current = [...card.querySelectorAll("strong")].map((text) => text.textContent);
      Object.assign(view, { card, graph, box, size: { width: box.clientWidth, height: box.clientHeight } });
      box.setAttribute("role", "img");
      box.setAttribute("aria-label", `${graph.title} over time`);
      const times = lines[0].values.map((_, point) => (set.start + point * set.step_ms) / 1000);
      const data = [times, ...lines.flatMap(({ values, limits }) => [values, times.map((_, at) => limits[at] ?? null)])];
      if (!view.plot) return void (view.plot = new uPlot(options(view), data, box));
      if (view.plot.root.parentNode !== box) box.replaceChildren(view.plot.root);
      view.plot.setData(data);
      resize(view);
    });
    for (const { plot } of before.values()) plot.destroy();
  };

  const resize = ({ plot, box: { clientWidth: width, clientHeight: height } }) => {
    if (width !== plot.width) plot.setSize({ width, height });
  };

  addEventListener("renewed", update);
  // In the next frame: a change of size inside the observer would be reported as an error.
  new ResizeObserver(() => requestAnimationFrame(() => views.forEach(resize))).observe(root);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => views.forEach(({ plot }) => plot.redraw()));
  update();
})();
