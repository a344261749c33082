// Creates a schema by a migration, changes it in place, queries it, and prints what Prisma infers from the database.
const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { readFileSync, writeFileSync } = require("node:fs");

const url = `postgresql://postgres@127.0.0.1:${process.env.PGPORT}/${process.env.PGDATABASE}`;
const CONFIG = `
import { definePrismaConfig } from "prisma/config";
import { defineConfig } from "@prisma/orm-postgres/config";
export default definePrismaConfig({ orm: defineConfig({ contract: "./contract.prisma", db: { connection: "${url}" } }) });`;
const contract = (added) => `// use prisma-8
capabilities {
  +postgres15
  +postgresDriver
}
enum Role {
  @@type("pg/text@1")
  reader = "reader"
  writer = "writer"
}
model User {
  id Int @id @default(autoincrement())
  email String @unique
  role Role @default(reader)
  settings Jsonb?
  posts Post[]
}
model Post {
  id Int @id @default(autoincrement())
  title String
  tags String[]
  created DateTime @default(now())
  authorId Int
  author User @relation(fields: [authorId], references: [id], onDelete: Cascade)
  ${added}
}`;

function prisma(...words) {
  execFileSync("node_modules/.bin/prisma", words, { env: { ...process.env, NO_UPDATE_NOTIFIER: "1" }, encoding: "utf8", stdio: "pipe" });
}

async function main() {
  writeFileSync("package.json", JSON.stringify({ type: "module", dependencies: { "@prisma/orm-postgres": "*" } }));
  writeFileSync("prisma.config.ts", CONFIG);
  writeFileSync("contract.prisma", contract(""));
  prisma("contract", "emit");
  prisma("migration", "plan", "--name=first");
  prisma("db", "migrate");
  writeFileSync("contract.prisma", contract("views Int @default(0)\n  @@unique([authorId, title])"));
  prisma("contract", "emit");
  prisma("db", "update");
  prisma("db", "verify");

  const { contractFromJson } = require("@prisma/orm-postgres/static");
  const db = require("@prisma/orm-postgres/runtime").default({ contract: contractFromJson(require("./contract.json")), url });
  const { User, Post } = db.orm.public;
  const { id } = await User.create({ email: "ada@example.org", settings: { theme: "dark" } });
  await db.transaction(async (tx) => {
    for (const views of [1, 2]) await tx.orm.public.Post.create({ authorId: id, title: `Part ${views}`, tags: ["a"], views });
  });
  const twice = async (tx) => {
    for (const _ of [1, 2]) await tx.orm.public.User.create({ email: "bob@example.org" });
  };
  await assert.rejects(db.transaction(twice), /unique/i);
  await User.upsert({ create: { id, email: "unused" }, update: { role: "writer" } });
  const found = await User.select("role", "settings").include("posts", (posts) => posts.select("title", "tags").orderBy((post) => post.views.desc()).limit(1)).all();
  assert.deepEqual(found, [{ role: "writer", settings: { theme: "dark" }, posts: [{ title: "Part 2", tags: ["a"] }] }]);
  await User.where((user) => user.posts.some((post) => post.title.ilike("part%"))).deleteFirst();
  assert.deepEqual(await Post.all(), []);
  await db.close();

  prisma("contract", "infer", "--output=inferred.prisma");
  const inferred = readFileSync("inferred.prisma", "utf8");
  assert.match(inferred, /views +Int +@default\(0\)/);
  console.log(inferred);
}

main();
