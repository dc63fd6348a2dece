// Both entries of the package must export all that `types.d.ts` declares.

import * as forBrowsers from "../src/index.js";
import * as forNode from "../src/node/index.js";
import type * as declared from "../types.js";

export const entries: (typeof declared)[] = [forBrowsers, forNode];
