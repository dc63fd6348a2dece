// Live configuration: prints the keys below `config/` whenever they change.

import { connect } from "quoring";

const db = connect(undefined, { discover: true });
for await (const settings of db.mirror("config/").changes()) {
  console.log([...settings].map(([key, entry]) => `${key}=${entry.text}`).join(" "));
}
