// Answers with the milliseconds that its own start has taken.
const app = require("express")();
let ownMs;
app.get("/", (request, response) => response.send(`own ${ownMs}\n`));
app.listen(3000, () => (ownMs = process.uptime() * 1000));
process.on("SIGTERM", () => process.exit());
