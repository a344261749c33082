// The schema for drizzle-kit. As a program, it pushes two versions of that schema, queries it, and pulls it back.
const { execFileSync } = require("node:child_process");
const { sql, eq } = require("drizzle-orm");
const pg = require("drizzle-orm/pg-core");

const role = pg.pgEnum("role", ["reader", "writer"]);
const users = pg.pgTable("users", {
  id: pg.integer().primaryKey().generatedAlwaysAsIdentity(),
  name: pg.varchar({ length: 40 }).notNull().unique(),
  role: role().default("reader"),
  ...(process.env.VERSION === "1" ? {} : { settings: pg.jsonb().default({}) }),
});
const posts = pg.pgTable(
  "posts",
  { id: pg.serial().primaryKey(), author: pg.integer().references(() => users.id, { onDelete: "cascade" }), tags: pg.text().array() },
  (table) => [pg.index("by_author").on(table.author), pg.check("positive", sql`${table.id} > 0`)],
);
const names = pg.pgView("names").as((query) => query.select({ name: users.name }).from(users));
module.exports = { role, users, posts, names };

async function main() {
  const url = `postgresql://postgres@127.0.0.1:${process.env.PGPORT}/${process.env.PGDATABASE}`;
  const kit = (VERSION, ...words) =>
    execFileSync("node_modules/.bin/drizzle-kit", [...words, "--dialect=postgresql", `--url=${url}`], { env: { ...process.env, VERSION } });
  for (const version of ["1", "2", "2"]) {
    console.log(String(kit(version, "push", `--schema=${__filename}`)).match(/Changes applied|No changes detected/)[0]);
  }
  const db = require("drizzle-orm/node-postgres").drizzle(url);
  const [user] = await db.insert(users).values({ name: "Ada" }).returning();
  await db.transaction((tx) => tx.insert(posts).values({ author: user.id, tags: ["a"] }));
  console.log(JSON.stringify(await db.select().from(users).leftJoin(posts, eq(posts.author, users.id))));
  await db.$client.end();
  kit("2", "pull");
  // The order of the tables and of the imports depends on timing.
  console.log(require("node:fs").readFileSync("drizzle/schema.ts", "utf8").split("\n").slice(1).sort().join("\n"));
}

if (require.main === module) main();
