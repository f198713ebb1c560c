// Like writer.c, with one thread. Usage: writer.mjs MODE
import assert from "node:assert";
import { appendFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { setTimeout } from "node:timers/promises";

const lasting = new DatabaseSync("db");
lasting.exec(`pragma journal_mode=${process.argv[2]}; create table t(writer)`);
for (let n = 1; ; n++) {
  const brief = new DatabaseSync("db");
  (n % 2 ? lasting : brief).exec("insert into t values(1)");
  assert.equal(brief.prepare("select count(*) as n from t").get().n, n);
  brief.close();
  appendFileSync("commits", "\n");
  await setTimeout(3);
}
