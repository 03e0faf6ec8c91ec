/** Unit tests of the list of other servers. */
import assert from "node:assert/strict";
import { test } from "node:test";

import { Roster } from "../src/roster";

test("servers are listed by namespace until they close it or fall silent", () => {
  const roster = new Roster(10);
  for (const id of ["refreshed", "silent", "closed"]) roster.add(id, "/a");
  roster.add("other", "/b");
  roster.age(10);
  roster.hear("refreshed", false);
  roster.remove("closed", "/a");
  assert.deepEqual(roster.members("/a"), ["refreshed", "silent"]);
  roster.age(1);
  assert.deepEqual(roster.members("/a"), ["refreshed"]);
});

test("only the will of the latest connection counts, and only until the server is heard again", () => {
  const roster = new Roster(10);
  roster.update("a", { epoch: 1, namespaces: ["/"] });
  roster.exit("a", 0);
  assert.ok(roster.has("a", "/"));
  roster.exit("a", 1);
  assert.ok(!roster.has("a", "/"));
  roster.hear("a", false);
  assert.ok(roster.has("a", "/"));
});
