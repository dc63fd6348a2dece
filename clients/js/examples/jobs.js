// An elected job runner: of all the copies of this program, one at a time takes the next job. Give each a NAME.

import process from "node:process";
import { setTimeout } from "node:timers/promises";
import { connect, ops } from "quoring";

const db = connect(undefined, { discover: true });
await db.campaign("jobs/runner", { value: process.argv[2], ttl: "10s" }, async (held) => {
  for (;;) {
    await setTimeout(500, undefined, { signal: held.signal });
    const [job] = await held.txn(ops.add("jobs/last"));
    console.log(`job ${job.number} token ${held.token}`);
  }
});
