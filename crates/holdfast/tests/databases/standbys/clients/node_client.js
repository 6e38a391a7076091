// Commits rows through node-postgres's default pool, and prints a line for each.

const { Pool } = require("pg");
const { setTimeout: sleep } = require("timers/promises");

const pool = new Pool({ connectionString: process.env.DATABASE_URL });
// Without a listener, the loss of an idle connection would end the program.
pool.on("error", (error) => console.log("failed:", error.message));

async function main() {
  for (;;) {
    try {
      await pool.query("insert into visits values ('node')");
      console.log("written");
    } catch (error) {
      console.log("failed:", error.message);
    }
    await sleep(50);
  }
}

main();
