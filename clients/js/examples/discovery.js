// Service discovery: registers NAME at ADDRESS, and prints all live services whenever they change.

import process from "node:process";
import { connect } from "quoring";

const [name, address] = process.argv.slice(2);
const db = connect(undefined, { discover: true });
await db.register(`services/${name}`, address, { ttl: "10s" });
for await (const services of db.mirror("services/").changes()) {
  console.log([...services].map(([key, entry]) => `${key}=${entry.text}`).join(" "));
}
