#!/usr/bin/env bash
# uPlot 1.6.32: `redraw()` calls the `range` function of the x scale with that function's last result, and that of the y
# scale with the data's minimum and maximum. So the same padding is stable on y and grows on x with each redraw, for
# example at each change of the colour scheme. `setData()` starts from the data again.
#
# Seen, for data from 0 to 100 on both axes and `range: (plot, min, max) => [min - 10, max + 10]`:
#   new x -10..110 y -10..110; redraw x -20..120 y -10..110; redraw x -30..130 y -10..110; setData x -10..110 y -10..110
#
# Needs npm and Chromium.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
tar -xzf "$(npm pack --silent uplot@1.6.32)"
cat >page.html <<'END'
<!DOCTYPE html><pre></pre><script src="package/dist/uPlot.iife.min.js"></script><script>
const range = (plot, min, max) => [min - 10, max + 10];
const data = [[0, 50, 100], [0, 50, 100]];
const options = { width: 400, height: 200, series: [{}, {}], scales: { x: { time: false, range }, y: { range } } };
const plot = new uPlot(options, data, document.body);
(async () => {
  const seen = [];
  const redraw = ["redraw", () => plot.redraw()];
  for (const [name, step] of [["new", () => {}], redraw, redraw, ["setData", () => plot.setData(data)]]) {
    step();
    await new Promise((done) => setTimeout(done));
    const { x, y } = plot.scales;
    seen.push(`${name} x ${x.min}..${x.max} y ${y.min}..${y.max}`);
  }
  document.querySelector("pre").textContent = seen.join("; ");
})();
</script>
END
flags=(--headless --disable-gpu --disable-background-networking --user-data-dir="$dir/profile" --virtual-time-budget=2000)
[ "$(id -u)" -ne 0 ] || flags+=(--no-sandbox)
seen=$(timeout 120 chromium "${flags[@]}" --dump-dom "file://$dir/page.html" 2>/dev/null | sed -n 's/.*<pre>\(.*\)<\/pre>.*/\1/p')
echo "$seen"
[ "$seen" = "new x -10..110 y -10..110; redraw x -20..120 y -10..110; redraw x -30..130 y -10..110; setData x -10..110 y -10..110" ]
