// Creates and alters tables with enums and GIN indexes, and uses `findOrCreate`, which runs a temporary PL/pgSQL function.
const { Sequelize, DataTypes: types, Op } = require("sequelize");

async function main() {
  const db = new Sequelize(`postgres://postgres@127.0.0.1:${process.env.PGPORT}/${process.env.PGDATABASE}`, { logging: false, define: { timestamps: false } });
  const show = (value) => console.log(JSON.stringify(value));
  await db.query("CREATE EXTENSION citext");
  const columns = { name: { type: types.CITEXT, unique: true }, role: types.ENUM("reader"), tags: types.ARRAY(types.TEXT), words: types.TSVECTOR };
  const options = { indexes: [{ fields: ["tags"], using: "gin" }] };
  await db.define("user", columns, options).sync();
  const users = db.define("user", { ...columns, role: types.ENUM("reader", "writer"), settings: types.JSONB }, options);
  const posts = db.define("post", { title: types.STRING });
  users.hasMany(posts, { onDelete: "CASCADE" });
  await db.sync({ alter: true });
  show(Object.entries(await db.getQueryInterface().describeTable("users")).sort());
  show(await users.findOrCreate({ where: { name: "Ada" }, defaults: { role: "writer", tags: ["a"], words: "boat:1" } }));
  show(await users.findOrCreate({ where: { name: "ADA" } }));
  show(await users.findOrCreate({ where: { role: "reader" }, defaults: { name: "ada" } }).catch((error) => [error.name, error.fields]));
  show(await users.upsert({ name: "ada", settings: { theme: "dark" } }));
  await db.transaction((transaction) => posts.bulkCreate([{ title: "one", userId: 1 }], { transaction }));
  const where = { tags: { [Op.contains]: ["a"] }, words: { [Op.match]: db.fn("to_tsquery", "boats") }, "settings.theme": "dark" };
  show(await users.findAndCountAll({ where, include: posts, limit: 5 }));
  await db.close();
}

main();
